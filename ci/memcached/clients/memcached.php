<?php
// Uses the extension `memcached`, and its session handler. See ../libraries.py.

function check(mixed $seen, mixed $expected): void
{
    if ($seen !== $expected) {
        throw new Exception('expected ' . var_export($expected, true) . ', got ' . var_export($seen, true));
    }
}

[, $port, $protocol] = $argv;
$password = $argv[3] ?? null;
$client = new Memcached();
$client->setOption(Memcached::OPT_BINARY_PROTOCOL, $protocol === 'binary');
if ($password !== null) {
    $client->setSaslAuthData('default', $password);
    ini_set('memcached.sess_sasl_username', 'default');
    ini_set('memcached.sess_sasl_password', $password);
}
$client->addServer('127.0.0.1', (int) $port);
check($client->flush(), true);
$values = [];
foreach (range(0, 299) as $number) {
    $values["key:$number"] = ['number' => $number, 'text' => str_repeat('x', $number * 30)];
}
check($client->setMulti($values, 60), true);
check($client->getMulti([...array_keys($values), 'missing']), $values);
check([$client->add('count', 1), $client->add('count', 2), $client->increment('count', 9)], [true, false, 10]);
$token = $client->get('count', null, Memcached::GET_EXTENDED)['cas'];
check([$client->cas($token, 'count', 1.5), $client->cas($token, 'count', 2.5), $client->get('count')], [true, false, 1.5]);
check([$client->touch('count', 60), $client->delete('count'), $client->get('count')], [true, true, false]);
check(current($client->getStats())['curr_items'], 300);

ini_set('session.save_handler', 'memcached');
ini_set('session.save_path', "127.0.0.1:$port");
ini_set('memcached.sess_binary_protocol', $protocol === 'binary' ? '1' : '0');
session_start();
$_SESSION['user'] = 7;
session_write_close();
$_SESSION = [];
session_start();
check($_SESSION, ['user' => 7]);
echo "ok\n";
