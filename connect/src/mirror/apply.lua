-- Applies one group's part of a batch; see target.rs.
-- KEYS: the state key of each partition, then the ownership set of each, then the set-aside rows of each, then one key per operation.
-- ARGV: the number of partitions; the old and new state of each; whether other clients' keys may be replaced; then for each operation,
-- the index of its partition, its name, the number of its arguments, and those.
-- Reply: each partition's numbers of deferred and rejected rows; then the key and the cause of each new rejection.
local call = redis.call
local operations = {}
-- The scores of set-aside rows.
local DEFERRED, REJECTED = 0, 1
local MISSING = {err = 'MISSING the row that an update refers to'}
local rejections = {}
-- By the key of a partition's set-aside rows. Most have none, and then a write has none to remove.
local has_aside = {}

-- Makes way for a value of this type. An update of only some columns needs the existing row.
local function prepare(key, wanted, is_partial)
  local found = call('TYPE', key).ok
  if found == wanted then
    call('PERSIST', key)
  elseif is_partial then
    error(MISSING)
  elseif found ~= 'none' then
    call('UNLINK', key)
  end
end

-- The number of unchanged fields, their names, then names and values. Other fields are removed last, so that a failure leaves the row.
function operations.hash(key, first, last)
  local values = first + 1 + ARGV[first]
  prepare(key, 'hash', values > first + 1)
  call('HSET', key, unpack(ARGV, values, last))
  local wanted = {}
  for at = first + 1, values - 1 do wanted[ARGV[at]] = true end
  for at = values, last, 2 do wanted[ARGV[at]] = true end
  for _, name in ipairs(call('HKEYS', key)) do
    if not wanted[name] then call('HDEL', key, name) end
  end
end

function operations.document(key, first)
  prepare(key, 'ReJSON-RL', false)
  call('JSON.SET', key, '$', ARGV[first])
end

-- Paths and values.
function operations.members(key, first, last)
  prepare(key, 'ReJSON-RL', true)
  for at = first, last, 2 do call('JSON.SET', key, ARGV[at], ARGV[at + 1]) end
end

-- Whether the key holds a row. For each column of the primary key, the arguments are its name, JSON path and text.
local function is_row(key, first, last)
  local found = call('TYPE', key).ok
  for at = first, last, 3 do
    local has_field = found == 'hash' and call('HGET', key, ARGV[at]) == ARGV[at + 2]
    -- A document may spell the value differently from PostgreSQL, so only its presence counts.
    local has_member = found == 'ReJSON-RL' and call('JSON.GET', key, ARGV[at + 1]) ~= '[]'
    if not has_field and not has_member then return false end
  end
  return true
end

local function check_owner(name, key, owned)
  local is_change = operations[name] or name == 'delete'
  if is_change and call('SISMEMBER', owned, key) == 0 and call('EXISTS', key) == 1 then
    error({err = 'OCCUPIED a row needs a key that this mirror did not write; remove the key, change the prefix, or pass --replace'})
  end
end

local function remove(key, owned)
  call('UNLINK', key)
  call('SREM', owned, key)
end

local function set_aside(key, aside, score)
  call('ZADD', aside, score, key)
  has_aside[aside] = true
end

-- Errors with a code of their own, such as OOM, concern the server and not the row.
local function is_about_value(message)
  local code = message:match('^(%u+) ')
  return (code == nil or code == 'ERR') and not message:find('^ERR ACL ')
end

-- A row is in the ownership set for as long as it exists, even if the script fails between two calls.
local function store(name, key, owned, aside, first, last)
  call('SADD', owned, key)
  local ok, failure = pcall(operations[name], key, first, last)
  if ok then
    local is_whole = name == 'document' or (name == 'hash' and ARGV[first] == '0')
    if is_whole and has_aside[aside] then call('ZREM', aside, key) end
    return
  end
  local message = failure.err or failure
  local is_missing = message == MISSING.err
  if not is_missing and not is_about_value(message) then error(failure, 0) end
  set_aside(key, aside, is_missing and DEFERRED or REJECTED)
  -- No key is better than an outdated one.
  remove(key, owned)
  if not is_missing then table.insert(rejections, {key, message}) end
end

local function apply(name, key, owned, aside, first, last)
  if operations[name] then
    store(name, key, owned, aside, first, last)
  elseif name == 'delete' or name == 'discard' then
    if name == 'delete' or call('SISMEMBER', owned, key) == 1 then remove(key, owned) end
    if has_aside[aside] then call('ZREM', aside, key) end
  elseif name == 'defer' then
    set_aside(key, aside, DEFERRED)
  elseif name == 'reject' then
    set_aside(key, aside, REJECTED)
    if call('SISMEMBER', owned, key) == 1 then remove(key, owned) end
    table.insert(rejections, {key, ARGV[first]})
  elseif name == 'retry' then
    for _, row in ipairs(call('ZRANGEBYSCORE', aside, REJECTED, REJECTED)) do set_aside(row, aside, DEFERRED) end
  elseif name == 'record' then
    call('SET', key, ARGV[first])
  elseif is_row(key, first, last) then
    call('SADD', owned, key)
  end
end

local partitions = tonumber(ARGV[1])
local may_replace = ARGV[2 * partitions + 2] == 'true'
local is_due = {}
for index = 1, partitions do
  local state = call('GET', KEYS[index]) or ''
  local aside = KEYS[2 * partitions + index]
  has_aside[aside] = call('EXISTS', aside) == 1
  is_due[index] = state ~= ARGV[2 * index + 1]
  if is_due[index] and state ~= ARGV[2 * index] then
    return {err = 'FENCED another connector has taken over, or the server has lost data'}
  end
end

-- Owners are checked in a pass of their own, so that an occupied key does not leave half of a transaction.
local passes = may_replace and {apply} or {check_owner, apply}
for _, pass in ipairs(passes) do
  local at = 2 * partitions + 3
  for index = 3 * partitions + 1, #KEYS do
    local partition = tonumber(ARGV[at])
    local last = at + 2 + ARGV[at + 2]
    if is_due[partition] then
      local owned, aside = KEYS[partitions + partition], KEYS[2 * partitions + partition]
      local ok, failure = pcall(pass, ARGV[at + 1], KEYS[index], owned, aside, at + 3, last)
      if not ok then
        return {err = (failure.err or failure) .. ' (key ' .. KEYS[index]:sub(1, 200):gsub('%c', '?') .. ')'}
      end
    end
    at = last + 1
  end
end

local counts = {}
for index = 1, partitions do
  local aside = KEYS[2 * partitions + index]
  if is_due[index] then
    -- A default-ttl that was briefly in force must not make the mirror forget its keys later.
    call('PERSIST', KEYS[partitions + index])
    call('SET', KEYS[index], ARGV[2 * index + 1])
  end
  counts[index] = has_aside[aside] and {call('ZCOUNT', aside, DEFERRED, DEFERRED), call('ZCOUNT', aside, REJECTED, REJECTED)} or {0, 0}
end
return {counts, rejections}
