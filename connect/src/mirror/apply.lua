-- Applies one group's part of a batch; see target.rs.
-- KEYS: the state keys, then one key per operation.
-- ARGV: the number of state keys; the old and new value of each; then for each operation, the index of its state key, its name, the
-- number of its arguments, and those.
local call, operations = redis.call, {}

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

function operations.delete(key)
  call('UNLINK', key)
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

local states, is_due = tonumber(ARGV[1]), {}
for index = 1, states do
  local state = call('GET', KEYS[index]) or ''
  is_due[index] = state ~= ARGV[2 * index + 1]
  if is_due[index] and state ~= ARGV[2 * index] then
    return {err = 'FENCED another connector has taken over, or the server has lost data'}
  end
end

local at = 2 * states + 2
for index = states + 1, #KEYS do
  local last = at + 2 + ARGV[at + 2]
  if is_due[tonumber(ARGV[at])] then
    local ok, failure = pcall(operations[ARGV[at + 1]], KEYS[index], at + 3, last)
    if not ok then
      return {err = (failure.err or failure) .. ' (key ' .. KEYS[index]:sub(1, 200):gsub('%c', '?') .. ')'}
    end
  end
  at = last + 1
end

for index = 1, states do
  if is_due[index] then call('SET', KEYS[index], ARGV[2 * index + 1]) end
end
