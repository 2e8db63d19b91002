if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call('del', KEYS[1]) else return 0 end
--
redis.call('set', KEYS[1], ARGV[1]) if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call('pexpire', KEYS[1], ARGV[2]) else return 0 end
--
local current = redis.call('incr', KEYS[1]) if tonumber(current) == 1 then redis.call('expire', KEYS[1], ARGV[2]) end return current
--
local rate, burst, now = 10, 20, 1000.25
local state = redis.call('hmget', KEYS[1], 'tokens', 'at')
local tokens = tonumber(state[1]) or burst
local at = tonumber(state[2]) or now
tokens = math.min(burst, tokens + (now - at) * rate)
local allowed = tokens >= 1
if allowed then tokens = tokens - 1 end
redis.call('hset', KEYS[1], 'tokens', tokens, 'at', now)
redis.call('expire', KEYS[1], math.ceil(burst / rate) * 2)
return {allowed and 1 or 0, tostring(tokens), redis.call('hget', KEYS[1], 'at')}
--
local jobs = {}
for i = 1, 5 do
  local id = redis.call('incr', KEYS[1])
  local data = cmsgpack.pack({id = id, opts = {priority = i % 3, delay = i * 10}})
  redis.call('zadd', KEYS[2], i % 3, data)
end
for i, raw in ipairs(redis.call('zrange', KEYS[2], 0, -1)) do
  local job = cmsgpack.unpack(raw)
  jobs[i] = job.id .. ':' .. job.opts.delay
end
return jobs
--
local args = cmsgpack.unpack(cmsgpack.pack({'bull:q:', '', 'name', 1700000000123, nil, nil, nil, nil}))
local jsonOpts = cjson.encode({attempts = 0})
local optionalValues = {}
table.insert(optionalValues, 'timestamp') table.insert(optionalValues, args[4])
redis.call('HMSET', KEYS[1], 'name', args[3], 'data', ARGV[1], 'opts', jsonOpts, unpack(optionalValues))
return redis.call('HGETALL', KEYS[1])
--
local function getRateLimitTTL(maxJobs, key) local count = tonumber(redis.call('GET', key) or 0) if maxJobs and maxJobs <= count then return redis.call('PTTL', key) end return 0 end
return getRateLimitTTL(0, KEYS[1])
--
local cursor, found = '0', {}
for i = 1, 3 do redis.call('sadd', KEYS[1], 'm' .. i) end
repeat
  local reply = redis.call('sscan', KEYS[1], cursor)
  cursor = reply[1]
  for _, member in ipairs(reply[2]) do found[#found + 1] = member end
until cursor == '0'
table.sort(found)
return found
--
local values = redis.call('mget', unpack(KEYS)) local n = 0 for _, v in ipairs(values) do if v then n = n + 1 end end return n
--
local t = redis.call('time') return #t
--
redis.replicate_commands() local ids = {} for i = 1, 3 do ids[i] = redis.call('xadd', KEYS[1], i .. '-0', 'n', i) end return ids
