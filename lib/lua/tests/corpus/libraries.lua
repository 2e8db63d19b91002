return cjson.encode({1, 2, 3})
--
return cjson.encode({})
--
return cjson.encode({a = 1})
--
return cjson.encode({a = {b = {c = {1, {}, 'x'}}}})
--
return cjson.encode('quote " slash / back \\ \b\f\n\r\t \1 \127 é')
--
return cjson.encode({1, 1.5, 0.1, 1/3, 1e14, 1e15, 123456789012345, -0.00001, 1e300, 100})
--
return cjson.encode(1/0)
--
return cjson.encode(0/0)
--
return cjson.encode({[1] = 'a', [3] = 'c'})
--
cjson.encode_sparse_array(true) return cjson.encode({[1] = 'a', [50] = 'c'})
--
return {cjson.encode_sparse_array(true, 3, 20)}
--
return cjson.encode_sparse_array(1, 2, 3, 4)
--
return cjson.encode_sparse_array('maybe')
--
return cjson.encode({[1.5] = 1})
--
return cjson.encode({[true] = 1})
--
return cjson.encode(function() end)
--
return cjson.encode({f = function() end})
--
return cjson.encode(cjson.null)
--
return cjson.encode(nil)
--
return cjson.encode()
--
return cjson.encode(1, 2)
--
return cjson.encode({cjson.null, true, false})
--
local t = {} t[1] = t return cjson.encode(t)
--
cjson.encode_max_depth(2) return cjson.encode({{{}}})
--
cjson.encode_max_depth(1000) cjson.encode_number_precision(3) return cjson.encode({3.14159, 100000, 0.5})
--
cjson.encode_number_precision(20)
--
cjson.encode_number_precision(14) cjson.encode_invalid_numbers(true) return cjson.encode({1/0, -1/0, 0/0})
--
cjson.encode_invalid_numbers('null') return cjson.encode({1/0, -1/0, 0/0})
--
return cjson.encode_invalid_numbers('off')
--
return cjson.encode({a = 1, b = 2, c = 3, d = 4, e = 5, f = 6, long_name = 7, x1 = 8, x2 = 9, x3 = 10})
--
return cjson.encode(cjson.decode('{"z":1,"y":[1,2,{"k":null}],"x":"s","w":1.5,"v":true,"u":false}'))
--
return cjson.encode(cjson.decode('{"id":"42","name":"job","data":"{}","opts":{"attempts":3,"delay":0,"jobId":"x","backoff":{"type":"fixed","delay":10}}}'))
--
return cjson.decode('[1,2,3]')
--
return cjson.decode('[]')
--
return cjson.decode('{}')
--
return cjson.decode('"text"')
--
return cjson.decode('12.5e1')
--
return cjson.decode('null') == cjson.null
--
return tostring(cjson.decode('null'))
--
return cjson.decode('[null]')[1] == cjson.null
--
return cjson.decode('"\\u00e9\\u20ac\\ud83d\\ude00 \\n \\/ \\" \\\\"')
--
return cjson.decode('"\\ud83d"')
--
return cjson.decode('"\\ude00"')
--
return cjson.decode('"\\x"')
--
return cjson.decode('"\\u12"')
--
return cjson.decode('"open')
--
return cjson.decode('')
--
return cjson.decode('{')
--
return cjson.decode('{"a"}')
--
return cjson.decode('{"a":}')
--
return cjson.decode('{"a":1,}')
--
return cjson.decode('{a:1}')
--
return cjson.decode('[1,]')
--
return cjson.decode('[1 2]')
--
return cjson.decode('[1,2')
--
return cjson.decode('1 2')
--
return cjson.decode('tru')
--
return cjson.decode('@')
--
return cjson.decode('nil')
--
return {cjson.decode('0x10'), cjson.decode('012'), tostring(cjson.decode('nan')), tostring(cjson.decode('-inf')), tostring(cjson.decode('Infinity')), cjson.decode('+5')}
--
cjson.decode_invalid_numbers(false) return cjson.decode('0x10')
--
cjson.decode_invalid_numbers(true) return cjson.decode('-')
--
return cjson.decode('  [ 1 , 2 ]  ')
--
return cjson.decode(('['):rep(1001))
--
return cjson.decode(('['):rep(500) .. (']'):rep(500)) ~= nil
--
cjson.decode_max_depth(2) return cjson.decode('[[[]]]')
--
cjson.decode_max_depth(1000) return cjson.decode({})
--
return cjson.decode('\0\0')
--
return cjson._NAME .. cjson._VERSION
--
return {cmsgpack.unpack(cmsgpack.pack(1, 'two', {3, 4}, {five = 6}, nil, true, false, 1.5))}
--
return cmsgpack.pack(0, 1, 127, 128, 255, 256, 65535, 65536, 4294967295, 4294967296, 9007199254740992)
--
return cmsgpack.pack(-1, -32, -33, -128, -129, -32768, -32769, -2147483648, -2147483649, -9007199254740992)
--
return cmsgpack.pack(0.5, 0.1, 1e300, 1/0, -1/0, -0.0, 1e19, 2^63, 2^62, 3.5e38)
--
return cmsgpack.pack('', 'a', ('x'):rep(31), ('x'):rep(32), ('x'):rep(255), ('x'):rep(256)) .. #cmsgpack.pack(('x'):rep(65536))
--
return cmsgpack.pack({}, {1}, {1, 2, nil, 4}, {[2] = 1}, {a = 1}, {[1.5] = 1}, {1, x = 2})
--
local t = {} for i = 1, 20 do t[i] = i end return cmsgpack.pack(t)
--
local t = {} for i = 1, 20 do t['k' .. i] = i end return #cmsgpack.pack(t)
--
local t = {} t[1] = t return cmsgpack.pack(t)
--
return cmsgpack.pack(function() end, cjson.null)
--
return cmsgpack.pack()
--
return cmsgpack.unpack()
--
return cmsgpack.unpack('')
--
return cmsgpack.unpack('\145')
--
return cmsgpack.unpack('\193')
--
return cmsgpack.unpack('\219\255\255\255\255')
--
return cmsgpack.unpack('\221\255\255\255\255')
--
return {cmsgpack.unpack_one(cmsgpack.pack(1, 2, 3))}
--
return {cmsgpack.unpack_one(cmsgpack.pack(1, 2, 3), 1)}
--
return {cmsgpack.unpack_one(cmsgpack.pack(1, 2, 3), 2)}
--
return {cmsgpack.unpack_limit(cmsgpack.pack(1, 2, 3), 2)}
--
return {cmsgpack.unpack_limit(cmsgpack.pack(1, 2, 3), 5, 1)}
--
return {cmsgpack.unpack_limit(cmsgpack.pack(1, 2, 3), 0)}
--
return cmsgpack.unpack_limit(cmsgpack.pack(1, 2, 3), -1)
--
return cmsgpack.unpack_one(cmsgpack.pack(1, 2, 3), 10)
--
return {cmsgpack.unpack('\204\255\205\255\255\206\255\255\255\255\208\128\209\128\0\210\128\0\0\0\211\255\255\255\255\255\255\255\255')}
--
return cmsgpack._NAME .. cmsgpack._VERSION
--
return {bit.tobit(0xffffffff), bit.bnot(0), bit.band(0xff, 0x0f), bit.bor(1, 2, 4), bit.bxor(0xff, 0x0f, 1)}
--
return {bit.lshift(1, 31), bit.rshift(-1, 28), bit.arshift(-256, 4), bit.rol(0x12345678, 8), bit.ror(0x12345678, 8), bit.bswap(0x12345678)}
--
return {bit.tohex(255), bit.tohex(255, 4), bit.tohex(255, -4), bit.tohex(-1, 2), bit.tohex(1, 0)}
--
return {bit.tobit(1.5), bit.tobit(2.5), bit.tobit(-1.5), bit.lshift(1, 33), bit.tobit(2^40 + 5), bit.tobit('12')}
--
return bit.tobit()
--
return bit.band('x')
--
return bit.band(1, {})
--
return struct.pack('>I2', 258)
--
return struct.pack('<i4', -2) .. struct.pack('>d', 1.5) .. struct.pack('f', 0.5) .. struct.pack('s', 'text')
--
return struct.pack('bBhHlLT', 1, 255, -2, 65535, -3, 4, 5)
--
return struct.pack('!8bi4bd', 1, 2, 3, 4)
--
return struct.pack('i3i10', 5, -1)
--
return struct.pack('c3x', 'abcdef')
--
return struct.pack('c0', 'abcdef')
--
return struct.pack('c9', 'abc')
--
return struct.pack('i33', 1)
--
return struct.pack('z', 1)
--
return struct.pack('!3', 1)
--
return struct.pack('i')
--
return struct.pack('i99999999999', 1)
--
return {struct.unpack('>I2I2', '\1\2\3\4')}
--
return {struct.unpack('<i4', '\254\255\255\255')}
--
return {struct.unpack('bB', '\255\255')}
--
return {struct.unpack('s', 'abc\0def')}
--
return {struct.unpack('s', 'abc')}
--
return {struct.unpack('Bc0', '\3abcdef')}
--
return {struct.unpack('c0', 'abc')}
--
return {struct.unpack('c2', 'abcdef', 3)}
--
return {struct.unpack('I4', 'abc')}
--
return {struct.unpack('I4', 'abcdef', 0)}
--
return {struct.unpack('I4', 'abcdefgh', -1)}
--
return tostring(struct.unpack('>d', struct.pack('>d', 0.1))) .. tostring(struct.unpack('f', struct.pack('f', 0.5)))
--
return {struct.size('!8bi4bd'), struct.size('>I2'), struct.size('c10')}
--
return struct.size('s')
--
return struct.size('c0')
