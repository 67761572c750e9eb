-- The files of one directory on a simulated disk. Each change is a record of the directory's journal, and
-- sim/os/disk.lua decides which records survive a power cut.
--
-- Processes see the `view`, which stands for the page cache. The journal's `base` is what the disk holds before the
-- first record. Both are images: files by name, each a list of sectors. A sector is a string, and what is missing from
-- it reads as zeros. A sync covers all files of the directory, and changes reach the disk in their order; only the
-- sectors of the write that a power cut interrupts survive in any order.

local M = {}

local SECTOR = 512
local COMPACT = 64 -- records that are on the disk, after which they are folded into the base

---@class lunode.sim.inode
---@field id integer
---@field size integer
---@field used integer  the end of the last sector that was written
---@field sectors table<integer, string>  from 0

---@class lunode.sim.image
---@field names table<string, integer>  ids
---@field inodes table<integer, lunode.sim.inode>

---@class (partial) lunode.sim.journal
---@field base lunode.sim.image?
---@field view lunode.sim.image?  nil: it has to be rebuilt from the base and the records
---@field inodes integer?  that were created so far

-- ---------------------------------------------------------------- images

---@param image lunode.sim.image
---@return lunode.sim.image
function M.copy(image)
  local copy = { names = {}, inodes = {} }
  for name, id in pairs(image.names) do
    local inode = image.inodes[id]
    copy.names[name] = id
    local sectors = table.move(inode.sectors, 0, inode.used // SECTOR, 0, {})
    copy.inodes[id] = { id = id, size = inode.size, used = inode.used, sectors = sectors }
  end
  return copy
end

local function unlink(image, name)
  image.inodes[image.names[name] or 0], image.names[name] = nil, nil
end

-- A write has `id`, `first`, `size` and the new sectors in its array part. A sector that is false was not written.
local function apply(image, record)
  local inode = image.inodes[record.id]
  if record.create then
    image.names[record.create] = record.id
    image.inodes[record.id] = { id = record.id, size = 0, used = 0, sectors = {} }
  elseif record.unlink then
    unlink(image, record.unlink)
  elseif record.rename then
    unlink(image, record.to)
    image.names[record.to], image.names[record.rename] = image.names[record.rename], nil
  elseif inode then
    local first, sectors = record.first, inode.sectors
    for i = 1, #record do
      sectors[first + i - 1] = record[i] or sectors[first + i - 1]
    end
    inode.size = math.max(inode.size, record.size)
    inode.used = math.max(inode.used, (first + #record) * SECTOR)
  end
end

---@param journal lunode.sim.journal
---@return lunode.sim.image
function M.view(journal)
  local view = journal.view
  if not view then
    view = M.copy(assert(journal.base))
    for _, record in ipairs(journal.records) do
      apply(view, record)
    end
    journal.view = view
  end
  return view
end

-- ---------------------------------------------------------------- the journal

---@param journal lunode.sim.journal  a new one
function M.init(journal)
  journal.base, journal.inodes = { names = {}, inodes = {} }, 0
end

---Makes a change in the page cache.
---@param disk lunode.sim.disk
---@param journal lunode.sim.journal
---@param record table
function M.change(disk, journal, record)
  apply(M.view(journal), record)
  disk:will_write(journal)
  journal.records[#journal.records + 1] = record
end

---@param disk lunode.sim.disk
---@param journal lunode.sim.journal
function M.compact(disk, journal)
  local count = disk:safe_count(journal)
  if count >= COMPACT then
    for i = 1, count do
      apply(journal.base, journal.records[i])
    end
    disk:drop(journal, count)
  end
end

---After a failed sync, Linux takes the dirty sectors for written. They stay readable, but never reach the disk.
---@param journal lunode.sim.journal
function M.forget_dirty(journal)
  local records = journal.records
  M.view(journal)
  for i = (journal.dropped or #records) + 1, #records do
    if records[i][1] then
      records[i] = { id = records[i].id, first = 0, size = records[i].size }
    end
  end
  journal.dropped = nil
end

---What a power cut leaves of a write in progress: some of its sectors.
---@param record table
---@param rng lunode.sim.random
---@return table? record  nil if it cannot be torn
function M.tear(record, rng)
  if #record < 2 then
    return nil
  end
  local torn, lost = { id = record.id, first = record.first, size = record.size }, rng:integer(1, #record)
  local is_prefix = rng:chance(0.5)
  for i = 1, #record do
    torn[i] = i ~= lost and (is_prefix and i < lost or not is_prefix and rng:chance(0.5)) and record[i]
  end
  return torn
end

---Deletes a file, or cuts it short. REQUIRES: all records are on the disk.
---@param journal lunode.sim.journal
---@param name string
---@param size? integer  nil deletes it
function M.cut_file(journal, name, size)
  local image = M.view(journal)
  local inode = image.inodes[image.names[name]]
  if size then
    local last = size // SECTOR
    inode.sectors[last] = (inode.sectors[last] or ""):sub(1, size % SECTOR)
    inode.size, inode.used, inode.sectors = size, (last + 1) * SECTOR, table.move(inode.sectors, 0, last, 0, {})
  else
    unlink(image, name)
  end
  journal.base, journal.view, journal.records, journal.synced, journal.before = image, nil, {}, 0, 0
end

-- ---------------------------------------------------------------- bytes

local function pad(bytes, size)
  return #bytes < size and bytes .. ("\0"):rep(size - #bytes) or bytes
end

---@param inode lunode.sim.inode
---@param data string
---@param offset integer
---@return table record  for `change`
function M.new_write(inode, data, offset)
  local first, skip, ends, sectors = offset // SECTOR, offset % SECTOR, offset + #data, inode.sectors
  local record = { "", id = inode.id, first = first, size = ends }
  local last = sectors[ends // SECTOR]
  local tail = last and ends % SECTOR > 0 and last:sub(ends % SECTOR + 1) or ""
  data = pad(sectors[first] or "", skip):sub(1, skip) .. data .. tail
  for i = 1, (#data + SECTOR - 1) // SECTOR do
    record[i] = data:sub((i - 1) * SECTOR + 1, i * SECTOR)
  end
  return record
end

---@param inode lunode.sim.inode
---@param size integer
---@param offset integer
---@return string bytes  without the zeros after the last sector that was written
function M.read(inode, size, offset)
  local first, last = offset // SECTOR, (math.min(offset + size, inode.used) - 1) // SECTOR
  local pieces, sectors = {}, inode.sectors
  for i = first, last do
    pieces[i - first + 1] = pad(sectors[i] or "", i < last and SECTOR or 0)
  end
  return table.concat(pieces):sub(offset % SECTOR + 1, offset % SECTOR + size)
end

return M
