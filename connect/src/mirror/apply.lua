-- Applies one group's part of a batch; see target.rs.
-- KEYS: the state key of each partition, then the ownership set of each, then one key per operation.
-- ARGV: the number of partitions; the old and new state of each; whether other clients' keys may be replaced; then for each operation,
-- the index of its partition, its name, the number of its arguments, and those.
local call = redis.call
local operations = {}

-- Makes way for a value of this type. An update of only some columns needs the existing row.
local function prepare(key, wanted, is_partial)
  local found = call('TYPE', key).ok
  if found == wanted then
    call('PERSIST', key)
  elseif is_partial then
    error({err = 'STALE a mirrored row is missing'})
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
  if name ~= 'adopt' and call('SISMEMBER', owned, key) == 0 and call('EXISTS', key) == 1 then
    error({err = 'OCCUPIED a row needs a key that this mirror did not write; remove the key, change the prefix, or pass --replace'})
  end
end

-- A row is in the set for as long as it exists, even if the script fails between two calls.
local function apply(name, key, owned, first, last)
  if name == 'delete' then
    call('UNLINK', key)
    call('SREM', owned, key)
  elseif name == 'adopt' then
    if is_row(key, first, last) then call('SADD', owned, key) end
  else
    call('SADD', owned, key)
    operations[name](key, first, last)
  end
end

local partitions = tonumber(ARGV[1])
local may_replace = ARGV[2 * partitions + 2] == 'true'
local is_due = {}
for index = 1, partitions do
  local state = call('GET', KEYS[index]) or ''
  is_due[index] = state ~= ARGV[2 * index + 1]
  if is_due[index] and state ~= ARGV[2 * index] then
    return {err = 'FENCED another connector has taken over, or the server has lost data'}
  end
end

-- Owners are checked in a pass of their own, so that an occupied key does not leave half of a transaction.
local passes = may_replace and {apply} or {check_owner, apply}
for _, pass in ipairs(passes) do
  local at = 2 * partitions + 3
  for index = 2 * partitions + 1, #KEYS do
    local partition = tonumber(ARGV[at])
    local last = at + 2 + ARGV[at + 2]
    if is_due[partition] then
      local ok, failure = pcall(pass, ARGV[at + 1], KEYS[index], KEYS[partitions + partition], at + 3, last)
      if not ok then
        return {err = (failure.err or failure) .. ' (key ' .. KEYS[index]:sub(1, 200):gsub('%c', '?') .. ')'}
      end
    end
    at = last + 1
  end
end

for index = 1, partitions do
  if is_due[index] then
    -- A default-ttl that was briefly in force must not make the mirror forget its keys later.
    call('PERSIST', KEYS[partitions + index])
    call('SET', KEYS[index], ARGV[2 * index + 1])
  end
end
