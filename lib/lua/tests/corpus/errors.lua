return a
--
a = 1
--
function f() end
--
return (
--
return 1 +
--
x y z
--
error('plain')
--
error('level 0', 0)
--
error('level 2', 2)
--
error()
--
error(nil)
--
error(5)
--
error(true)
--
error({err = 'ERR table'})
--
error({err = 'TABLE only'})
--
local function f() error('deep') end local function g() f() end

g()
--
return nil .. 'x'
--
return {} + 1
--
return #5
--
local t = nil return t.x
--
local t = {} t.x.y = 1
--
local t = {} t[nil] = 1
--
return ('x')()
--
return redis.nothing()
--
return redis.call.x
--
string.rep()
--
return ('x'):nothing()
--
return tonumber({})
--
return setmetatable(1, {})
--
return unpack()
--
return string.format('%d', 'x')
--
return string.char(256)
--
return table.concat({{}})
--
return select(0)
--
return math.floor('x')
--
local function f() return f() + 1 end return f()
--
local function f() return f() end local n = 0 local function g() n = n + 1 if n < 1000 then return g() end return n end return g()
--
setmetatable(_G, {})
--
local g = getmetatable(_G) g.__index = {}
--
redis = function() return 1 end
--
_G = {}
--
redis.call = function() return 1 end
--
cjson.encode = function() return 1 end
--
cmsgpack.pack = function() return 1 end
--
bit.lshift = function() return 1 end
--
string.rep = 1
--
table.insert(redis, 1)
--
rawset(redis, 'x', 1)
--
rawset(_G, 'x', 1)
--
loadfile('some file')
--
dofile('some file')
--
print('some data')
--
require('x')
--
io.write('x')
--
package.path = ''
--
debug.getinfo(1)
--
KEYS = {}
--
KEYS[1] = 'changed' return KEYS[1]
--
return pcall(error)
--
return {pcall(error, 'x')}
--
return {pcall(error, {err = 'E x'})}
--
return {pcall(nil)}
--
return {xpcall(error, function() return 1 end)}
--
coroutine.wrap(function() error('in coroutine') end)()
--
return {coroutine.resume(coroutine.create(function() error('in coroutine') end))}
--
coroutine.yield(1)
--
local ok = pcall(function() x = 1 end) return ok
--
goto x
--
return 'unfinished
--
-- comment only
--
return "\999"
--
assert(false)
--
assert(false, 'asserted')
--
assert(nil, {err = 'ERR in table'})
--
assert(redis.pcall('nothing').ok, 'not ok')
--
return collectgarbage('nothing')
--
for i = 1, 'x' do end
--
for k in 5 do end
