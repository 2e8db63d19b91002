//! Sample data that gives each page of the console something to show.

use super::{Client, request};
use client::Error;

const COMMANDS: &[&str] = &[
    "HSET product:1001 name Keyboard price 89.00 currency EUR stock 42",
    "HSET product:1002 name Monitor price 249.00 currency EUR stock 7",
    "FT.CREATE products PREFIX 1 product: SCHEMA name TEXT price NUMERIC currency TAG stock NUMERIC",
    "SADD product:1001:tags hardware wireless sale",
    "RPUSH queue:emails welcome:17 receipt:2041 receipt:2042 reminder:9",
    "XADD events:orders * order 2041 status paid",
    "XADD events:orders * order 2041 status shipped",
    "SETBIT bitmap:active-users 1000000 1",
    "NAMESPACE CREATE cache max-memory 256mb eviction allkeys-lru default-ttl 3600",
    "NAMESPACE CREATE staging max-keys 100000 max-ops 5000",
    "ACL SETUSER reporting on ~* +@read",
    "ACL ADDTOKEN reporting dashboard",
    "CONFIG SET slowlog-log-slower-than 500 hotkeys-sample 4",
];

/// Slow enough to appear in the slow log.
const LEADERBOARD: &str = "for i = 1, 5000 do redis.call('ZADD', KEYS[1], i * 7919 % 10007, 'player:' .. i) end";

pub(super) fn load(client: &mut Client) -> Result<(), Error> {
    let mut batch = Vec::new();
    COMMANDS.iter().for_each(|line| request(&mut batch, &line.split(' ').collect::<Vec<_>>()));
    request(&mut batch, &["EVAL", LEADERBOARD, "1", "leaderboard"]);
    client.exchange(&batch, COMMANDS.len() + 1)
}
