-- A backend with accounts, login, and an address book with indexes and pages. Its spec: spec/examples/contacts_spec.lua
--   lunode run examples/contacts.lua --data contacts
--   curl localhost:8080/signup -d '{"email": "ann@example.com", "password": "correct horse"}'     /login alike
--   curl localhost:8080/contacts -H "Authorization: Bearer $TOKEN" -d '{"name": "Bo", "email": "bo@x", "age": 9}'
--   curl "localhost:8080/contacts?by=age&limit=20&after=$CURSOR" -H "Authorization: Bearer $TOKEN"
-- Local clients of --listen can call the operations without a login, unless you set --requirepass-file.
---@diagnostic disable: redundant-return-value
local crypto = require "lunode.crypto"
local http = require "lunode.http"
local service = require "lunode.service"

local EMAIL = { type = "string", max = 254, pattern = "^[^@%s]+@[^@%s]+$" }
local STATUS = { EINVAL = 400, EMSGSIZE = 400, EACCES = 401, ENOENT = 404, EEXIST = 409 }

-- Only a token's hash is stored, so a copy of the data opens no session.
local function user_of(ctx, session)
  return ctx.store:get("session/" .. session) or error { code = "EACCES", message = "log in first" }
end

local function refuse(code, message)
  return { error = message }, STATUS[code] or 503
end

local function serve(node)
  local function call(name, ...)
    local result, err = node:call(name, table.pack(...))
    if err then return refuse(err.code, err.message) end
    return result
  end
  local function session(request)
    return crypto.hex(crypto.sha256(http.authorization(request) or ""))
  end
  -- Passwords are hashed here, on a thread: an operation cannot wait, and its arguments may enter the log.
  local function enter(is_new, request)
    local body = request:json()
    if type(body) ~= "table" or type(body.password) ~= "string" or #body.password < 8 then
      return refuse("EINVAL", "send an email and a password of at least 8 bytes")
    end
    local user, status, ok, message, code
    if is_new then
      ok, message, code = crypto.hash_password(body.password)
      if ok then user, status = call("signup", body.email, ok) end
    else
      user, status = call("account", body.email)
      if user and not status then ok, message, code = crypto.verify_password(user.hash, body.password) end
    end
    if status then return user, status end
    if not ok then return refuse(code or "EACCES", message or "wrong email or password") end
    local token = crypto.token()
    local failure, failed = call("login", user.id, crypto.hex(crypto.sha256(token)))
    return failure or { token = token }, failed
  end
  assert(http.listen(node.host .. ":" .. service.settings.port, {
    ["POST /signup"] = function(request) return enter(true, request) end,
    ["POST /login"] = function(request) return enter(false, request) end,
    ["POST /contacts"] = function(request) return call("add", session(request), request:json()) end,
    ["DELETE /contacts/:id"] = function(request) return call("remove", session(request), request.params.id) end,
    ["GET /contacts"] = function(request)
      return call("list", session(request), request.query.by, request.query.after, tonumber(request.query.limit))
    end,
  }, { max_body = 16384 }))
end

return service.define {
  name = "contacts", settings = { port = 8080 }, serve = serve,
  tables = {
    users = { fields = { email = EMAIL, hash = "string" }, unique = { "email" } },
    contacts = {
      fields = { owner = "string", name = { type = "string", min = 1, max = 200 }, email = EMAIL, age = "integer?" },
      unique = { by_email = { "owner", "email" } },
      index = { by_name = { "owner", "name" }, by_age = { "owner", "age" } },
    },
  },
  write = {
    signup = function(ctx, email, hash) return ctx.tables.users:insert { email = email, hash = hash } end,
    login = function(ctx, user, session) ctx.store:put("session/" .. session, user, 86400) end,
    add = function(ctx, session, contact)
      if type(contact) ~= "table" then return nil, "send an object", "EINVAL" end
      contact.id, contact.owner = nil, user_of(ctx, session)
      return ctx.tables.contacts:insert(contact)
    end,
    remove = function(ctx, session, id)
      local user, contact = user_of(ctx, session), ctx.tables.contacts:get(id)
      if not contact or contact.owner ~= user then return nil, "there is no such contact", "ENOENT" end
      ctx.tables.contacts:delete(id)
    end,
  },
  read = {
    account = function(ctx, email) return ctx.tables.users:find("email", email) end,
    list = function(ctx, session, by, after, limit)
      local options = { where = { user_of(ctx, session) }, after = after, limit = limit }
      return ctx.tables.contacts:page("by_" .. (by or "name"), options)
    end,
  },
}
