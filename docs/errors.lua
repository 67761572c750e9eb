-- Prints docs/errors.md from the catalogue in lunode.errors.codes: `lunode run docs/errors.lua`, as ./dev docs does.
local codes = require "lunode.errors.codes"

local RETRIES = { member = "retried by the member", never = "not retried" }

print [[
# Error codes

<!-- Generated from scripts/lunode/errors/codes.lua by docs/errors.lua. -->

Branch on an error's code, never on its message, which may change in any version.

| source | form |
|---|---|
| I/O modules, tasks, stores and logs | `nil, message, code` |
| RPC, Raft and services | `nil, err`, with `err.code`, `err.message` and `err.definite` |
| `lunode kv` | a Redis error reply, whose first word is the code |

If `err.definite` is true, the call was not executed, or its handler rejected it. Otherwise it may have taken effect.
The same code can occur with either value.

The operating system can report other `errno` names, and a handler can raise codes of its own. `lunode kv` also has
Redis's codes, such as `WRONGTYPE`.

Notes in parentheses give an error's further fields, and how a [service](guide/service.md) treats the code when it
refuses a call. `service.connect` retries a refusal until its timeout, and the HTTP status is 503, unless a note says
otherwise. An error that an operation raises is never retried, and has the status 422, or 500 if it is a string.]]

for _, section in ipairs(codes.SECTIONS) do
  print(("\n## %s\n\n| code | meaning |\n|---|---|"):format(section.title))
  for _, entry in ipairs(section) do
    local notes = {}
    notes[#notes + 1] = entry.fields and "fields: " .. entry.fields:gsub("%S+", "`%0`"):gsub(" ", ", ")
    notes[#notes + 1] = RETRIES[entry.retry]
    notes[#notes + 1] = entry.http and "HTTP " .. entry.http
    notes[#notes + 1] = entry.redis and ("`%s` in the Redis protocol"):format(entry.redis)
    notes[#notes + 1] = entry.is_refusal and "not executed"
    print(("| `%s` | %s%s |"):format(entry[1], entry[2], notes[1] and " (" .. table.concat(notes, "; ") .. ")" or ""))
  end
end
