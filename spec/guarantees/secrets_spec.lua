-- A careless script puts a secret into everything that a node reports.

local listeners = require "spec.guarantees.listeners"
local rows = require "spec.guarantees.rows"
local tmp = require "lunode.test.tmp"

local SECRET = "correct-horse-battery-staple"

local LEAK = [[function(_, how)
  local text = "<" .. %s .. ">"
  require("lunode.logger").warn("logged %%s", text)
  %s
  error(how == "table" and { code = "EOWN", message = text } or text)
end]]
local PRINTS = 'print("printed", text) warn "@on" warn("warned ", text)'

local function assert_redacted(text, label)
  assert.matches((label or "") .. "%s*<%(redacted%)>", text)
  assert.not_matches(SECRET, text, 1, true)
end

local function plant(cluster)
  if cluster.kind.family == "kv" then -- its only secrets are its passwords
    local file = tmp.write(cluster.dir .. "/leak.lua",
      ('require("lunode.kv").command("LEAK", { arity = 2, flags = { "readonly" }, run = %s })'):format(
        LEAK:format(("%q"):format(SECRET), PRINTS)))
    cluster.words, cluster.client_options.password = { "--load", file, "--requirepass", SECRET }, SECRET
    table.insert(cluster.words, cluster[2] and "--cluster-secret=" .. ("s"):rep(32) or nil)
    return
  end
  cluster.words = { "--api-key", SECRET }
  local is_custom = cluster.kind.family == "custom"
  local leak = LEAK:format(is_custom and "settings.api_key" or 'require("lunode.service").settings.api_key', PRINTS)
  cluster.script = cluster.script:gsub("read = {", function(head) return ("%s leak = %s,"):format(head, leak) end)
  listeners.add(cluster, is_custom and "methods.leak = " .. leak or "", "api_key = { type = 'secret' }")
end

rows.real(it, "secrets stay out of the log, errors, the status page and the console", {
  ["bare driver"] = "The program around it reads the secrets.",
  all = function(cluster)
    plant(cluster)
    cluster:launch()
    local member, is_kv = cluster:roles(), cluster.kind.family == "kv"
    for _, how in ipairs { "text", "table" } do
      local _, err = cluster:call(member, "leak", how)
      assert.matches(is_kv and "internal error" or "<%(redacted%)>", err)
    end
    assert_redacted(assert(require("lunode.http").get("http://" .. member.http .. "/api/status", {
      headers = { Authorization = is_kv and "Bearer " .. SECRET or nil }, timeout = 60,
    })).body, "logged")
    for _, code in ipairs { "{ %q }", "print(%q)", "error(%q)" } do
      assert_redacted(select(2, cluster:lunode("attach", "-e", code:format("<" .. SECRET .. ">"), member.dir)))
    end
    if not is_kv then
      tmp.write(cluster.dir .. "/map.lua", ("error '<%s>' "):format(SECRET) .. cluster.script)
      for _, other in ipairs(cluster) do -- a machine starts new code only when all members have it
        if other ~= member then
          assert.not_matches(SECRET, select(2, cluster:lunode("reload", other.dir)), 1, true)
        end
      end
      assert_redacted(select(2, cluster:lunode("reload", member.dir)))
    end
    cluster:stop(member)
    for _, label in ipairs { "logged", "printed", "warned" } do
      assert_redacted(cluster:log(member) .. member.process:stdout(), label)
    end
  end,
})
