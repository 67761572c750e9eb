-- A key set (JWKS) that fetches itself from a URL, for lunode.jwt. It has no timer: its callers start the fetches.
--
-- The keys and the fetch in progress belong to the process, not to a version of the script. The sets of one URL share
-- them, so a deploy loses neither.

local http = require "lunode.http"
local json = require "lunode.json"
local keys = require "lunode.crypto.keys"
local logger = require "lunode.logger"
local loop = require "lunode.loop"
local scheduler = require "lunode.task.scheduler"
local sorted = require "lunode.sorted"
local task = require "lunode.task"
local urls = require "lunode.net.url"

local M = {}

local MAX_BODY = 1 << 20 -- bytes
local MAX_URLS = 1000 -- with more, the keys of a URL last only while the script has a set for it
local SECRET_REFUSED = "every reader of the URL could sign tokens with its secret (kty oct); see the option "
  .. "allow_secrets"

---@class lunode.jwt.provider
---@field keys table[]  the JWKs of the last successful fetch
---@field usable table[]  those of them that can verify tokens
---@field imported table<string, { jwk: table, fault: string?, is_withheld: boolean? }>  all of them, by their JSON
---@field fetched_at number  when that fetch began
---@field tried_at number  when the latest fetch began
---@field attempts integer  fetches that have begun
---@field succeeded integer  the number of the last successful one
---@field failure string?  of the last fetch that has ended
---@field lack string?  why the last successful one has brought no usable key
---@field fetch lunode.task?  in progress, or waiting for `min_interval`

local providers = {} ---@type table<string, lunode.jwt.provider>
local url_count = 0

---The keys of an identity provider, for `jwt.verify`.
---@class lunode.jwt.key_set
---@field private url string
---@field private options table
---@field private import fun(jwk: table): string?
---@field private provider lunode.jwt.provider
local methods = {}
local metatable = { __index = methods, __name = "lunode.jwt.key_set" }

---@param url string
---@param options table  checked, with their defaults
---@param import fun(jwk: table): string?  prepares a key for verifying tokens, or returns why it is unusable
---@return lunode.jwt.key_set
function M.new(url, options, import)
  local origin = assert(urls.parse(url)).origin
  http.client(origin, { tls = options.tls, proxy = options.proxy }):close() -- checks these options now
  local name = options.allow_secrets and "secrets " .. url or url -- other sets of the URL must not get those
  local provider = providers[name]
  if not provider then
    provider = {
      keys = {}, usable = {}, imported = {}, fetched_at = -math.huge, tried_at = -math.huge,
      attempts = 0, succeeded = 0,
    }
    providers[name] = provider
    url_count = url_count + 1
  end
  if url_count > MAX_URLS then
    setmetatable(providers, { __mode = "v" })
  end
  return setmetatable({ url = url, options = options, import = import, provider = provider }, metatable)
end

-- ---------------------------------------------------------------- fetching

local function name_of(self)
  return self.url:match "^[^?#]*" -- a query may have an API key
end

local function import(self, jwk)
  if jwk.kty == "oct" and not self.options.allow_secrets then
    return { jwk = jwk, fault = SECRET_REFUSED, is_withheld = true }
  end
  return { jwk = jwk, fault = self.import(jwk) }
end

-- A set without a usable key is an answer too: the provider has withdrawn the old ones (RFC 7517, section 5).
local function replace_keys(self, list)
  local provider = self.provider
  local all, usable, imported, reason = {}, {}, {}, "it is empty"
  for _, jwk in ipairs(list) do
    if type(jwk) == "table" then -- a string would become a secret
      local text = json.encode(jwk)
      local key = imported[text] or provider.imported[text] or import(self, jwk)
      imported[text] = key
      all[#all + 1] = not key.is_withheld and key.jwk or nil
      if key.fault then
        reason = key.fault
      else
        usable[#usable + 1] = key.jwk
      end
    end
  end
  local lack = not usable[1] and "it has no usable key: " .. reason or nil
  if lack and lack ~= provider.lack then
    logger.warn("the key set %s refuses all tokens, because %s", name_of(self), lack)
  end
  provider.keys, provider.usable, provider.imported, provider.lack = all, usable, imported, lack
end

---@return string? failure
local function download(self)
  local given = self.options
  local response, err = http.get(self.url, {
    timeout = given.timeout, max_body = MAX_BODY, tls = given.tls, proxy = given.proxy,
  })
  if not response then
    return err
  elseif response.status ~= 200 then
    return ("the provider has responded with the status %d"):format(response.status)
  end
  local set = keys.decode(response.body or "")
  if not set or type(set.keys) ~= "table" or next(set.keys) ~= nil and set.keys[1] == nil then
    return 'the response is not a JSON object with a list "keys"; use the provider\'s jwks_uri'
  end
  replace_keys(self, set.keys)
end

local function fetch(self)
  local provider = self.provider
  local _ <close> = setmetatable({}, { __close = function() provider.fetch = nil end })
  task.sleep(math.max(provider.tried_at + self.options.min_interval - loop.now(), 0))
  provider.tried_at = loop.now()
  provider.attempts = provider.attempts + 1
  local failure = download(self)
  if not failure then
    provider.fetched_at, provider.succeeded = provider.tried_at, provider.attempts
  elseif failure ~= provider.failure then
    logger.warn("cannot fetch the key set %s: %s", name_of(self), failure)
  end
  provider.failure = failure
end

-- The fetch has its own task, so that it continues when an impatient client leaves.
---@return lunode.task
local function start_fetch(self)
  self.provider.fetch = self.provider.fetch or task.spawn_unowned(fetch, self)
  return self.provider.fetch
end

---Ends the fetches in progress, which would delay the exit of a node that has closed.
function M.cancel_fetches()
  for _, url in ipairs(sorted.keys(providers)) do
    local provider = providers[url]
    if provider and provider.fetch then
      provider.fetch:cancel()
      provider.fetch = nil -- a task that has not started does not clean up
    end
  end
end

-- ---------------------------------------------------------------- using the keys

local function has_key(provider, kid)
  for _, key in ipairs(provider.usable) do
    if keys.matches(key, kid) then
      return true
    end
  end
  return false
end

-- Waits for a usable key, or until a fetch after the one with the number `last` has succeeded.
local function await_key(self, kid, last)
  local provider, timeout = self.provider, self.options.timeout
  local has_ended = task.with_timeout(timeout, function()
    repeat
      start_fetch(self):join()
    until provider.succeeded > last or has_key(provider, kid)
    return true
  end)
  if not has_ended then
    local cause = provider.failure or provider.lack
    local text = ("the key set could not be fetched within %g s (timeout)"):format(timeout)
    return nil, cause and text .. ": " .. cause or text, "EAGAIN"
  end
  return true
end

---@param self table  a lunode.jwt.key_set
---@return number seconds  since the last successful fetch began; infinite before the first
function M.age(self)
  return loop.now() - self.provider.fetched_at
end

local function refresh(self)
  local provider, max_age = self.provider, self.options.max_age
  local age = M.age(self)
  if age >= 2 * max_age and not provider.failure then -- after an idle time, a key may have been withdrawn long ago
    start_fetch(self):join(self.options.timeout)
  elseif age >= max_age then
    start_fetch(self)
  end
end

---The keys for a token, after any fetch that it needs. REQUIRES: the caller is a task.
---@param self table  a lunode.jwt.key_set
---@param kid any  from the token's header
---@param is_hopeless boolean  no key can make the token valid, so it gets only a refresh that is due anyway
---@return any[]? keys
---@return string? err, lunode.code? code
function M.keys_for(self, kid, is_hopeless)
  local provider = self.provider
  if is_hopeless or has_key(provider, kid) then
    refresh(self)
    return provider.keys
  end
  -- Only a fetch that begins after the token has arrived can show that the provider does not have its key.
  local ok, err, code = await_key(self, kid, provider.attempts)
  return ok and provider.keys, err, code
end

---The keys of the last successful fetch, however old they are.
---@param self table  a lunode.jwt.key_set
---@return table[] keys
function M.known_keys(self)
  return self.provider.keys
end

---Waits until the set has a usable key, for at most its `timeout`. Call it in a task.
---@return boolean? has_keys
---@return string? err, lunode.code? code  "EAGAIN"
function methods:wait()
  scheduler.runner "key_set:wait"
  if self.provider.usable[1] then
    return true
  end
  return await_key(self, nil, math.huge)
end

return M
