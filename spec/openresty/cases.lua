-- Uses of `ngx` that run both in nginx (LuaJIT) and in lunode. The server is that of nginx_spec.lua: for each line, it
-- writes the bytes that the line has in hexadecimal, or does what the line says.
-- luacheck: globals ngx unpack

local cases, HOST = {}, "127.0.0.1"

local function case(name, fn)
  cases[#cases + 1] = { name = name, run = fn }
end

local function hex(bytes)
  return (bytes:gsub(".", function(byte) return ("%02x"):format(byte:byte()) end))
end

local function connect(server, options)
  local socket = ngx.socket.tcp()
  socket:settimeout(30000)
  assert(socket:connect(HOST, server.port, options))
  return socket
end

-- Returns a socket that has received these bytes.
local function having(server, bytes, ending)
  local socket = connect(server)
  assert(socket:send(hex("\n" .. bytes) .. "\n" .. (ending and ending .. "\n" or "")))
  assert(socket:receive())
  return socket
end

-- The reply comes after whatever the server has sent on its other connections.
local function command(server, line)
  local socket = connect(server, { pool = "commands" })
  socket:send(line .. "\n")
  assert(socket:receive())
  socket:close()
  ngx.sleep(0.001)
end

case("receives lines, counts and the rest", function(server, note)
  local socket = having(server, "one\r\n\nt\rwo\n0123456789rest\r\n", "close")
  for _, pattern in ipairs { "*l", "*l", "*l", 0, 3, "4", "*a" } do
    note(socket:receive(pattern))
  end
  note(having(server, "", "close"):receive "*a")
end)

case("returns the partial result when the server closes", function(server, note)
  for _, pattern in ipairs { "*l", 9 } do
    local socket = having(server, "part", "close")
    note(socket:receive(pattern))
    note(socket:receive())
    note(socket:setkeepalive())
  end
end)

case("is reset", function(server, note)
  local socket = connect(server)
  socket:send "reset\n"
  note(socket:receive())
  note((socket:send "x"))
  note(socket:close())
end)

case("times out with the partial result, and continues", function(server, note)
  for _, pattern in ipairs { "*l", 9, "*a" } do
    local socket = having(server, "part")
    socket:settimeouts(30000, 30000, 5)
    note(socket:receive(pattern))
    note(socket:receiveany(3))
    socket:settimeout(30000)
    socket:send(hex "ial\n" .. "\n")
    note(socket:receive())
    note(socket:close())
  end
end)

case("closes after a send has timed out", function(server, note)
  local socket, block = connect(server), ("x"):rep(2 ^ 20)
  socket:send "stall\n"
  socket:settimeouts(30000, 20, 30000)
  local sent, err
  repeat
    sent, err = socket:send(block)
  until not sent
  note(err)
  note(socket:send "x")
end)

case("receives whatever has arrived", function(server, note)
  local socket = having(server, "0123456789", "close")
  for _, limit in ipairs { 4, 1, 99, 1 } do
    note(socket:receiveany(limit))
  end
end)

case("receives until a separator", function(server, note)
  for _, inclusive in ipairs { false, true } do
    local socket = having(server, "one--a--ab--abtwo--abline\nrest--a", "close")
    local read = socket:receiveuntil("--ab", { inclusive = inclusive })
    for _ = 1, 3 do
      note(read())
    end
    note(socket:receive())
    note(read())
  end
  note(connect(server):receiveuntil "")
end)

case("receives until a separator, in chunks", function(server, note)
  local read = having(server, "0123456789|0123||rest", "close"):receiveuntil "|"
  for _ = 1, 11 do
    note(read(4))
  end
end)

case("keeps the start of a separator through a timeout", function(server, note)
  local socket = having(server, "part--")
  local read = socket:receiveuntil "--ab"
  socket:settimeout(5)
  note(read())
  socket:settimeout(30000)
  socket:send(hex "abrest\n" .. "\n")
  note(read())
  note(socket:receive())
end)

case("sends nested lists and numbers", function(server, note)
  local socket = connect(server)
  note(socket:send { "6", { 1, { 62.0 }, {} }, "0a\n" })
  note(socket:receive())
  note(socket:send "")
  note((pcall(socket.send, socket, { print })))
end)

case("is used before connect and after close", function(server, note)
  local socket = ngx.socket.tcp()
  for _ = 1, 2 do
    note(socket:send "x")
    note(socket:receive())
    note(socket:getreusedtimes())
    note(socket:setkeepalive())
    note(socket:close())
    note(socket:connect(HOST, tostring(server.port)))
    note(socket:close())
  end
  note((pcall(socket.settimeout, socket, -1)))
end)

case("cannot connect", function(server, note)
  local socket = ngx.socket.tcp()
  note(socket:connect(HOST, server.refusing_port))
  note(socket:send "x")
  note(socket:connect(HOST, 70000))
  note((pcall(socket.connect, socket, HOST, server.port, { pool_size = 0 })))
  note((pcall(socket.connect, socket, HOST, server.port, { backlog = -1 })))
  note(ngx.socket.connect(HOST, server.refusing_port))
end)

case("connects to a Unix socket", function(server, note)
  local socket = ngx.socket.tcp()
  for _ = 1, 2 do
    note(socket:connect(server.unix, { pool_size = 1 }))
    note(socket:getreusedtimes())
    socket:send(hex "local\n" .. "\n")
    note(socket:receive())
    note(socket:setkeepalive())
  end
end)

case("speaks TLS, and verifies if it is asked to", function(server, note)
  local socket = ngx.socket.tcp()
  for _ = 1, 2 do
    socket:connect(HOST, server.tls_port)
    note(socket:sslhandshake(false, "another.example") and true)
    socket:send(hex "secret\n" .. "\n")
    note(socket:receive())
    note(socket:getreusedtimes())
    socket:setkeepalive()
  end
  socket:connect(HOST, server.tls_port, { pool = "verified" })
  note((socket:sslhandshake(false, nil, true)))
  note(socket:send "x")
end)

case("reuses the newest connection of a pool, and keeps as many as its size", function(server, note)
  local options, sockets = { pool = "sized" }, {}
  for round = 1, 3 do
    for i = 1, round == 2 and 1 or 3 do
      sockets[i] = connect(server, options)
      note(sockets[i]:getreusedtimes())
    end
    for i = 1, round == 2 and 1 or 3 do
      note(sockets[i]:setkeepalive(0, 2))
    end
  end
  note(sockets[1]:send "x")
  note(connect(server, { pool = "other" }):getreusedtimes())
end)

case("drops a pooled connection that the server has closed or written to", function(server, note)
  for _, line in ipairs { "close others", "reset others", "write to others", "leave others" } do
    local socket = having(server, "")
    note(socket:setkeepalive())
    command(server, line)
    note(connect(server):getreusedtimes())
  end
end)

case("drops a pooled connection after its timeout", function(server, note)
  note(having(server, ""):setkeepalive(1))
  ngx.sleep(0.05)
  ngx.sleep(0.001)
  note(connect(server):getreusedtimes())
end)

case("does not pool a connection with unread data", function(server, note)
  local socket = having(server, "unread\n")
  note(socket:setkeepalive())
  note(socket:receive())
  note(socket:close())
end)

case("limits its connections if the pool has a backlog", function(server, note)
  for backlog = 0, 1 do
    local options = { pool = "backlog" .. backlog, pool_size = 1, backlog = backlog }
    local first, second = connect(server, options), ngx.socket.tcp()
    second:settimeout(5)
    note(second:connect(HOST, server.port, options))
    first:setkeepalive()
    second:settimeout(30000)
    note(second:connect(HOST, server.port, options))
    note(second:getreusedtimes())
    second:close()
    note(first:connect(HOST, server.port, options))
  end
end)

case("exchanges datagrams", function(server, note)
  local socket = ngx.socket.udp()
  note(socket:send "early")
  note(socket:setpeername(HOST, server.udp_port))
  socket:settimeout(5)
  note(socket:receive())
  socket:settimeout(30000)
  note(socket:send { "one ", 2 })
  note(socket:receive())
  note(socket:send "longer")
  note(socket:receive(4))
  note(socket:close())
  note(socket:receive())
  note(socket:close())
end)

case("computes digests and encodings", function(_, note)
  local bytes = {}
  for i = 0, 255 do
    bytes[i + 1] = string.char(i)
  end
  for _, text in ipairs { "", "a", "a+b%2f%zz%4", 12.0, table.concat(bytes) } do
    for _, name in ipairs { "md5", "md5_bin", "sha1_bin", "encode_base64", "escape_uri", "unescape_uri" } do
      note(name, ngx[name](text))
    end
    note(ngx.quote_sql_str(text), ngx.escape_uri(text, 0))
    note(ngx.encode_base64(text, true), ngx.hmac_sha1("key", text))
  end
  for _, text in ipairs { "", "YQ==", "YQ", "YWJj", "Y", "YW!j", "YW-_", "YQ==YQ" } do
    note(text, ngx.decode_base64(text))
  end
  note(ngx.md5(nil), type(ngx.null), (pcall(ngx.quote_sql_str, {})), unpack { 1, 2 })
  note(ngx.STDERR, ngx.EMERG, ngx.ALERT, ngx.CRIT, ngx.ERR, ngx.WARN, ngx.NOTICE, ngx.INFO, ngx.DEBUG)
  note(ngx.null == require("cjson").null)
  for _, value in ipairs { "a b&c/~!*\200", 1.0, true, false, {}, { "x", true, false, 2.5 } } do
    note(ngx.encode_args { k = value })
  end
  note(ngx.encode_args { ["k ="] = 1 })
  for _, arguments in ipairs { { 1 }, { k = print }, { k = { {} } } } do
    note((pcall(ngx.encode_args, arguments)))
  end
  note(os.date("!%Y", 0.5), math.abs(ngx.now() - ngx.time()) < 60)
end)

case("matches regular expressions", function(_, note)
  local function captures(found)
    found = found or {}
    return found[0], found[1], found[2], found.name
  end
  note(captures(ngx.re.match("Ab12", [[(x)?(?<name>\d+)]], "jo")))
  note(captures(ngx.re.match("Ab12", "^a(b)", "i")))
  note(captures(ngx.re.match("Ab12", "b", "a")))
  note((ngx.re.match("a", "(")), (pcall(ngx.re.match, "a", "a", "z")))
  local context = { pos = 2 }
  note(captures(ngx.re.match("1a2b", [[\d]], "", context)), context.pos)
  note(ngx.re.find("a12b", [[(\d)(\d)]]))
  note(ngx.re.find("a12b", [[(\d)(\d)]], "", nil, 2))
  note(ngx.re.find("ab", "x"))
  note(type(select(3, ngx.re.find("a", "("))), type(select(3, ngx.re.sub("a", "(", ""))))
  for _, replace in ipairs { ngx.re.sub, ngx.re.gsub } do
    note(replace("a1b22", [[(\d+)(x)?]], "<$1${1}0$2$$$0}>"))
    note(replace("a1b22", [[\d*]], "-"))
    note(replace("\195\164b", ".", "-", "u"))
    note(replace("aab", "^a", function(found) return found[0]:upper() end))
    note(replace("ab", "x", "y"))
  end
end)

case("returns the errors of regular expressions", function(_, note)
  local function kinds(...)
    return type((...)), type((select(2, ...))), type((select(3, ...)))
  end
  local bad = "caf\233"
  note(kinds(ngx.re.match(bad, ".", "u")))
  note(kinds(ngx.re.find(bad, ".", "u")))
  note(kinds(ngx.re.gsub(bad, ".", "", "u")))
  note(kinds(ngx.re.gmatch(bad, ".", "u")()))
  note(kinds(ngx.re.gmatch("a", "(")))
  note(ngx.re.find("ab", "(a)(x)?", "", nil, 2))
  note(ngx.re.find("ab", "(a)", "", nil, 2))
  note(ngx.re.find("ab", "a", "", { pos = -1 }))
  for _, template in ipairs { "$name", "${1", "${}", "a$", "$9", "$$1" } do
    note(ngx.re.sub("a", "(a)", template))
  end
end)

case("iterates over matches, and fills a table with captures", function(_, note)
  for _, pattern in ipairs { [[\.?([^,]+)]], "x*" } do
    for found in ngx.re.gmatch(".a.b,c", pattern, "jo") do
      note(found[0], found[1])
    end
  end
  local captures = { kept = true }
  note(ngx.re.match("a=1", [[(\w)=(?<n>\d)(x)?]], "jo", nil, captures) == captures)
  note(captures[0], captures[2], captures[3], captures.n, captures.kept)
end)

case("runs timers", function(_, note)
  local is_done = false
  note(ngx.timer.at(0.002, function(...)
    ngx.sleep(0.001)
    note(...)
    is_done = true
  end, "a", nil, 3))
  note(ngx.worker.exiting(), (pcall(ngx.timer.at, 0, "no function")), (pcall(ngx.timer.at, {}, print)))
  repeat
    ngx.sleep(0.001)
  until is_done
end)

case("encodes and decodes JSON", function(_, note)
  local cjson, safe = require "cjson", require "cjson.safe"
  for _, text in ipairs {
    "7", "7.0", "-1e3", "0.1", "1e300", "[]", "{}", "[1,null,[{}]]", '{"id":7}', '"a/\\u00e9\\u001f\\\\u00AB\127"',
    '{"k\200":["\255\195\169"]}', "true", "", "[1,", "{1:2}", "[] x",
  } do
    local value, err = safe.decode(text)
    note(text, type(value), type(err), type(value) == "number" and "n" .. value, (pcall(cjson.decode, text)))
    note(type(value) == "table" and getmetatable(value), cjson.encode(value))
  end
  for _, value in ipairs {
    1 / 3, 2 ^ 53, 4 / 2, { [3] = 1 }, { [0] = 1 }, { [1.5] = 1 }, { [20] = 1 }, print, { [true] = 1 },
  } do
    note(safe.encode(value))
  end
  note((safe.encode(0 / 0)), (safe.decode(nil)))
  local own = cjson.new()
  note(own.encode_sparse_array(true))
  note(own.encode_number_precision(3), own.encode_invalid_numbers "null", own.encode_max_depth(1))
  note(own.encode { [20] = 1 / 3 }, own.encode(1 / 0), (pcall(own.encode, { {} })), cjson.encode(1 / 3))
end)

-- Returns what a case has noted, one call to a line. Trailing nils do not count.
function cases.transcript(index, server)
  local lines = {}
  local ok, err = pcall(cases[index].run, server, function(...)
    local words = {}
    for i = 1, select("#", ...) do
      local value = select(i, ...)
      words[i] = type(value) == "string" and '"' .. value:gsub("[^ -~]", hex) .. '"' or tostring(value)
    end
    while words[#words] == "nil" do
      words[#words] = nil
    end
    lines[#lines + 1] = table.concat(words, " ")
  end)
  return table.concat(lines, "\n") .. (ok and "\ndone" or "\nraised " .. tostring(err))
end

return cases
