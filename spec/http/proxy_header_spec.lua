-- The status port with and without a PROXY header.

describe_both("/readyz", function(world)
  it("is served after either version of the header, split at any byte", function()
    local task, V2 = world:require "lunode.task", "\r\n\r\n\0\r\nQUIT\n"
    world:await(function()
      local server <close> = assert(world:require("lunode.metrics").listen "127.0.0.1:0")
      local function status(bytes, at)
        local stream <close> = assert(task.connect("127.0.0.1", tonumber(server:address():match "%d+$"),
          { decoder = "line" }))
        stream:write(bytes:sub(1, at))
        task.sleep(0.002) -- makes two packets likely
        stream:write(bytes:sub(at + 1))
        return stream:read():match " (%d+)"
      end
      for _, header in ipairs { "", "PROXY UNKNOWN\r\n", V2 .. "\x20\0\0\0", V2 .. "\x21\x11\0\12" .. ("a"):rep(12) } do
        for at = 1, #header + 1 do
          assert.equal("200", status(header .. "GET /readyz HTTP/1.0\r\n\r\n", at))
        end
      end
      assert.equal("405", status("PUT /readyz HTTP/1.0\r\n\r\n", 1))
      assert.equal("400", status("PROXY " .. ("x"):rep(101), 1))
    end)
  end)
end)
