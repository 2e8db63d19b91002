return 1
--
return 1.9999
--
return -0.5
--
return 1e300
--
return 0/0
--
return ''
--
return 'a\r\nb'
--
return {}
--
return {1, 2, nil, 4}
--
return {nil, 1}
--
return {1, {2, {3, {4, {}}}}, 'x', true, false, 5.5}
--
return {a = 1}
--
return {1, 2, a = 3}
--
return true
--
return false
--
return nil
--
return
--
return function() end
--
return {ok = 'fine'}
--
return {ok = 'with\r\nlines'}
--
return {ok = 5}
--
return {err = 'ERR bad'}
--
return {err = 'bad'}
--
return {err = 'ERR line\r\n'}
--
return {1, {err = 'ERR inside'}, {ok = 'inside'}}
--
return {double = 3.5}
--
return {double = 1e100}
--
return {double = 0.25, 1, 2}
--
return {big_number = '1234567890123456789012345678901234567890'}
--
return {verbatim_string = {format = 'txt', string = 'hello'}}
--
return {verbatim_string = {format = 'mkd'}}
--
return {map = {a = 1}}
--
return {map = {}}
--
return {set = {a = true}}
--
return {set = {}}
--
return {map = {[1] = {ok = 'x'}}}
--
redis.setresp(3) return true
--
redis.setresp(3) return false
--
redis.setresp(3) return {true, false, nil}
--
redis.setresp(3) return {1, true, {map = {k = false}}}
--
return redis.setresp(4)
--
return redis.setresp()
--
return redis.setresp('3')
--
return KEYS
--
return ARGV
--
return {KEYS[1], KEYS[2], KEYS[3], ARGV[1]}
--
return #KEYS + #ARGV
--
return {unpack(KEYS)}
--
return redis.status_reply('YES')
--
return redis.status_reply()
--
return redis.status_reply(1)
--
return redis.error_reply('ERR mine')
--
return redis.error_reply('mine')
--
return redis.error_reply('MY error here')
--
return redis.error_reply('-MY error here')
--
return redis.error_reply('')
--
return redis.error_reply(1)
--
return redis.sha1hex('')
--
return redis.sha1hex('abc')
--
return redis.sha1hex()
--
return redis.sha1hex(12)
--
return redis.sha1hex(1, 2)
--
return {redis.LOG_DEBUG, redis.LOG_VERBOSE, redis.LOG_NOTICE, redis.LOG_WARNING}
--
return {redis.REPL_ALL, redis.REPL_NONE, redis.REPL_AOF, redis.REPL_SLAVE, redis.REPL_REPLICA}
--
return redis.REDIS_VERSION
--
return redis.REDIS_VERSION_NUM
--
return redis.replicate_commands()
--
return redis.breakpoint()
--
return redis.debug('x')
--
return redis.set_repl(redis.REPL_NONE)
--
return redis.set_repl(77)
--
return redis.log(redis.LOG_DEBUG, 'x')
--
return redis.log('x', 'y')
--
return redis.log(1)
--
return redis.acl_check_cmd('set', 'a', 'b')
--
return redis.acl_check_cmd()
--
return redis.nothing
--
return tostring(redis.register_function)
--
return type(redis)
--
return tostring(nil) .. tostring(true) .. tostring(1.5) .. tostring(1e15) .. tostring(1e14) .. tostring(0.1)
--
math.randomseed(42) return tostring(math.random()) .. ' ' .. math.random(1000000)
--
math.randomseed(-7) return tostring(math.random()) .. ' ' .. math.random(1000000)
--
return math.random(0)
--
return math.random(5, 1)
--
return math.random(1, 2, 3)
--
return {math.floor(3.7), math.huge > 1, math.max(1, 5, 3), math.fmod(7, 3)}
--
return string.format('%5.2f|%d|%s|%q|%x', 3.14159, 42, 'text', 'quo"te', 255)
--
return {string.find('hello world', 'o w')}
--
return {string.match('key=value', '(%w+)=(%w+)')}
--
return (string.gsub('hello', 'l', {l = 'L'}))
--
local t = {} for w in string.gmatch('one two three', '%a+') do t[#t + 1] = w end return t
--
return {('x'):rep(5), ('ab'):rep(0), ('ab'):rep(-1), ('ab'):upper(), ('abc'):sub(2, -1), ('abc'):byte(1, -1)}
--
return table.concat({1, 2, 3}, ',')
--
local t = {3, 1, 2} table.sort(t) return t
--
local t = {3, 1, 2} table.sort(t, function(a, b) return a > b end) return t
--
local t = {1, 2} table.insert(t, 3) table.insert(t, 1, 0) table.remove(t) return t
--
return {select('#', 1, nil, 3), select(2, 'a', 'b', 'c')}
--
return {pcall(function() return 1, 2 end)}
--
return {tonumber('0x10'), tonumber('  12  '), tonumber('z', 36), tonumber('abc')}
--
return loadstring('return 1 + 1')()
--
return {loadstring('return +')}
--
return select(2, loadstring('return +'))
--
return select(2, loadstring('return +', '@named'))
--
local n = 0 return load(function() n = n + 1 return ({'return ', '4', '2'})[n] end)()
--
return type(string.dump(function() end))
--
return rawget(_G, 'nothing') == nil
--
return rawget(_G, 'KEYS')[1]
--
local n = {} for k in pairs(_G) do n[#n + 1] = k end table.sort(n) return #n > 20
--
return getmetatable(redis) == nil
--
return type(getmetatable(_G))
--
return type(getmetatable(''))
--
return next({}) == nil
--
return {next({5})}
--
return collectgarbage('count') > 0
--
return {xpcall(function() error('x') end, function(e) return 'handled ' .. e end)}
--
return coroutine.wrap(function() coroutine.yield('from inside') end)()
--
return {coroutine.resume(coroutine.create(function(...) return ... end), 1, 2)}
--
return coroutine.status(coroutine.create(function() end))
--
return #ARGV[1] .. _VERSION
--
#!lua
return 1
--
#!lua flags=nothing
return 1
--
#!lua name=x
return 1
--
#!js
return 1
--
#!lua flags=
return 1
--
#!lua flags=no-writes,allow-oom,allow-stale,allow-cross-slot-keys
return redis.call('get', KEYS[1])
