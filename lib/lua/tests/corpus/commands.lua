return redis.call('set', KEYS[1], 'v')
--
return redis.call('get', KEYS[1])
--
redis.call('set', KEYS[1], 1) return {redis.call('incr', KEYS[1]), redis.call('get', KEYS[1])}
--
redis.call('set', KEYS[1], 1000000000) return redis.call('get', KEYS[1])
--
redis.call('set', KEYS[1], 9007199254740993) return redis.call('get', KEYS[1])
--
redis.call('set', KEYS[1], -5) return redis.call('get', KEYS[1])
--
redis.call('set', KEYS[1], 1.5) return redis.call('get', KEYS[1])
--
return redis.call('set', KEYS[1], true)
--
return redis.call('set', KEYS[1], {})
--
return redis.call('set', KEYS[1], nil)
--
return redis.call()
--
return redis.pcall()
--
return redis.call('nothing')
--
return redis.pcall('nothing')
--
return redis.call('get')
--
return redis.pcall('get')
--
return {redis.pcall('nothing').err}
--
redis.call('lpush', KEYS[1], 1) return redis.call('get', KEYS[1])
--
redis.call('lpush', KEYS[1], 1) return redis.pcall('get', KEYS[1])
--
redis.call('lpush', KEYS[1], 1) return cjson.encode(redis.pcall('get', KEYS[1]))
--
redis.call('lpush', KEYS[1], 1) return {pcall(redis.call, 'get', KEYS[1])}
--
redis.call('lpush', KEYS[1], 1) return {pcall(function() return redis.call('get', KEYS[1]) end)}
--
redis.call('lpush', KEYS[1], 1) return {xpcall(function() return redis.call('get', KEYS[1]) end, function(e) return type(e) end)}
--
local ok, e = pcall(function() error({code = 7}) end) return e.code
--
redis.call('lpush', KEYS[1], 1, 2, 3) return redis.call('lrange', KEYS[1], 0, -1)
--
redis.call('hset', KEYS[1], 'f', 'v') return redis.call('hgetall', KEYS[1])
--
redis.setresp(3) redis.call('hset', KEYS[1], 'f', 'v') return redis.call('hgetall', KEYS[1])
--
redis.setresp(3) redis.call('hset', KEYS[1], 'f', 'v') return redis.call('hgetall', KEYS[1]).map.f
--
redis.setresp(3) redis.call('sadd', KEYS[1], 'a') return redis.call('smembers', KEYS[1])
--
redis.setresp(3) redis.call('sadd', KEYS[1], 'a') return cjson.encode(redis.call('smembers', KEYS[1]))
--
redis.call('zadd', KEYS[1], 1.5, 'm') return redis.call('zscore', KEYS[1], 'm')
--
redis.setresp(3) redis.call('zadd', KEYS[1], 1.5, 'm') return redis.call('zscore', KEYS[1], 'm')
--
redis.setresp(3) redis.call('zadd', KEYS[1], 1.5, 'm') return redis.call('zscore', KEYS[1], 'm').double == 1.5
--
redis.setresp(3) return redis.call('get', KEYS[1]) == nil
--
return redis.call('get', KEYS[1]) == false
--
return redis.call('mget', KEYS[1], KEYS[2])
--
redis.setresp(3) return redis.call('mget', KEYS[1], KEYS[2])
--
redis.setresp(3) return #redis.call('mget', KEYS[1], KEYS[2])
--
return redis.call('ping')
--
return redis.call('ping')['ok']
--
return redis.call('PING', 'x')
--
return redis.call('type', KEYS[1])
--
return redis.call('type', KEYS[1]).ok
--
redis.call('set', KEYS[1], 'x', 'EX', 100) return redis.call('ttl', KEYS[1])
--
return redis.call('set', KEYS[1], 'x', 'XX')
--
return redis.call('incrby', KEYS[1], 'x')
--
return redis.pcall('incrby', KEYS[1], 'x')['err']
--
local r = redis.pcall('incrby', KEYS[1], 'x') return r
--
error(redis.pcall('incrby', KEYS[1], 'x'))
--
local r = redis.call('lrange', KEYS[1], 0, -1) return {#r, type(r)}
--
for i = 1, 10 do redis.call('rpush', KEYS[1], i) end return redis.call('lrange', KEYS[1], 0, -1)
--
redis.call('rpush', KEYS[1], unpack({'a', 'b', 'c'})) return redis.call('llen', KEYS[1])
--
redis.call('xadd', KEYS[1], '1-1', 'f', 'v') return redis.call('xrange', KEYS[1], '-', '+')
--
redis.call('xadd', KEYS[1], '1-1', 'f', 'v') return redis.call('xread', 'STREAMS', KEYS[1], '0')
--
redis.call('zadd', KEYS[1], 1, 'a', 2, 'b') return redis.call('zrange', KEYS[1], 0, -1, 'WITHSCORES')
--
redis.setresp(3) redis.call('zadd', KEYS[1], 1, 'a', 2, 'b') return redis.call('zrange', KEYS[1], 0, -1, 'WITHSCORES')