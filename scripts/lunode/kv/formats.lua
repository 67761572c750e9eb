-- The changes that each keys format has made to the outcomes of commands. An old log entry must replay with its
-- original outcome, so a command keeps both behaviors, and chooses by the name of the change:
--
--   if db.chunked_strings then … end
--
-- A db has a boolean field for each name, so the test costs one lookup. docs/internals/data-format.md describes the
-- formats, and spec/formats/replay/changes_spec.lua has a case for each name.

local M = {}

M.FIRST_NAMED = 4 -- the formats before it differ only in how collections and expiry times are stored (keys.lua)
M.FIRST_VERSION = "0.1.0" -- of lunode; replies name it

---The first keys format that has each change.
---@type table<string, integer>
M.CHANGES = {
  -- lunode 0.2.0
  chunked_strings = 4, -- a long string is stored in chunks, and the shortcuts for short strings expect that
  small_results = 4, -- commands read and store small collections without converting them to large ones
  undo_forgets_growth = 4, -- a command that is undone does not decide the form of a later value of its key
  deferred_ranks = 4, -- a range deletion does not write a sorted set's rank rows before the end of the entry
  caseless_functions = 4, -- the names of functions ignore case
  redis_payloads = 4, -- DUMP, RESTORE and FUNCTION RESTORE use the payloads of current Redis versions
  commands_of_7_4 = 4, -- the commands with `gated = true` exist, such as HEXPIRE
  options_of_7_4 = 4, -- SET IFEQ, ZRANK WITHSCORE and HSCAN NOVALUES exist
  replies_of_7_4 = 4, -- XINFO, LOLWUT and a script's SORT reply as in Redis 7.4
  scripts_of_7_4 = 4, -- scripts see the API of Redis 7.4, and may call blocking commands
  checks_inner_commands = 4, -- permissions and restrictions apply inside a script's ONCE, and to its SORT patterns
  measured_costs = 4, -- a call costs a script what it has touched, and not the size of its keys

  -- lunode 0.3.0
  undo_drops_expiries = 5, -- a command that is undone leaves no row in the expiry index
  undo_keeps_clean = 5, -- it does not cause a large collection's meta row to be written either
  exact_first_id = 5, -- a stream stores the id of its first entry, and not a hint that depends on earlier reads
  setid_checks_deleted = 5, -- XSETID refuses an id below the last deleted one
  idle_consumers = 5, -- XREADGROUP, XCLAIM and XAUTOCLAIM create their consumer even if they find nothing
  bit_arguments_first = 5, -- BITCOUNT and BITPOS check their arguments before the key
  ranges_across_scores = 5, -- a sorted set's range by member respects differing scores
  fair_random_key = 5, -- RANDOMKEY in a script is fair within a slot
  sized_lists = 5, -- the chunk size of a new list depends on its first element, however long that is
  drops_emptied_ranks = 5, -- a sorted set that is emptied leaves no rank rows behind
  scripts_ignore_cache = 5, -- a script's outcome does not depend on which collections a member has cached
  split_recordings = 5, -- a recording may be larger than one entry
  recorded_collections = 5, -- a recording can hold the calls of ctx.db.collections

  -- lunode 0.4.0
  keeps_unknown_rules = 6, -- a user keeps the ACL rules for commands that this member lacks
  shared_trials = 6, -- one recording can cover several transactions, scripts and ONCE calls
  once_stores_errors = 6, -- ONCE stores an error that has kept a write
  undoes_limited_scripts = 6, -- a handler's script that exceeds a limit is undone
  scripts_after_reads = 6, -- a handler's script may follow any read
  exact_change_counts = 6, -- SWAPDB counts as a write, and the conversion to a large collection does not
  once_breaks_watches = 6, -- ONCE of a custom command without declared keys breaks all watches
  only_logged_declarations = 6, -- an entry never uses a custom command that only the applying node has

  -- lunode 0.5.0
  commands_of_8 = 7, -- the commands that are gated by this name, the global `server`, and Redis 8's names in ACL rules
  exact_watches = 7, -- a custom command breaks the watches of the keys that it changes; SCRIPT and FUNCTION break none

  -- lunode 0.6.0
  small_hash_deadlines = 8, -- a small hash keeps the deadlines of its fields in its row

  -- lunode 0.7.0
  independent_seeds = 9, -- transactions, and the scripts of a handler, draw independent random numbers
  emptying_keeps_version = 9, -- emptying a small collection with an expiry uses up no version
  read_only_error_first = 9, -- a write in a read-only script fails as such, before the check of its patterns

  -- lunode 0.8.0
  all_option_keys = 10, -- every occurrence of an option such as STORE names a key, and XREADGROUP's are parsed
  revokes_first_arguments = 10, -- an ACL rule that denies a command also revokes a rule such as +select|1

  -- lunode 0.12.0
  shortest_doubles = 11, -- scripts and ONCE get the shortest text of a score, and not 17 digits
}

---Sets the field of each change to whether a format has it.
---@param db table
---@param format integer
function M.set(db, format)
  for name, since in pairs(M.CHANGES) do -- in any order
    db[name] = since <= format
  end
end

return M
