//! Tests each command's events against those of redis-server 7.0.15, and the class letters.

use super::*;
use crate::command::test_support::{command_of, run, spans_of};
use crate::key::KeySeed;
use crate::shard::{Shard, ShardConfig};

/// Runs a command on a shard that records everything, and returns its events.
fn events(shard: &mut Shard, line: &str) -> String {
    run(shard, line, 1000);
    let spans = spans_of(line);
    let args = Args::new(line.as_bytes(), &spans);
    let mut events = Vec::new();
    let touched = shard.take_touched();
    name_touches(Some((command_of(args), args)), touched.iter(), |event| {
        let place = if event.db == Db(0) {
            String::new()
        } else {
            format!("{}:", event.db.0)
        };
        events.push(format!(
            "{} {place}{}",
            event.name,
            String::from_utf8_lossy(event.key)
        ));
    });
    events.join(", ")
}

#[test]
fn event_names_match_redis() {
    let mut shard = Shard::new(ShardConfig {
        key_seed: KeySeed::new(1),
        chance_seed: 2,
        db_count: 2,
    });
    shard.note_touched(true);
    shard.note_news(true, true);
    for (line, expected) in [
        ("set a 1", "new a, set a"),
        ("get none", "keymiss none"),
        ("ttl none", "keymiss none"),
        ("copy none a", "keymiss none"),
        ("set fresh 1 get", "keymiss fresh, new fresh, set fresh"),
        ("del fresh none", "del fresh"),
        ("set a 1 ex 10", "set a, expire a"),
        ("setex a 10 ex", "set a, expire a"),
        ("persist a", "persist a"),
        ("incr n", "new n, incrby n"),
        ("append a x", "append a"),
        ("mset a 1 b 2", "set a, new b, set b"),
        ("del a b none", "del a, del b"),
        ("msetex 2 a 1 b ex", "new a, set a, new b, set b"),
        ("msetex 1 a 1 ex 10", "expire a, set a"),
        ("del a b", "del a, del b"),
        ("getdel n", "del n"),
        ("rpush l 1 2 3", "new l, rpush l"),
        ("lmove l m left right", "new m, rpush m, lpop l"),
        ("lmove l l left right", "rpush l, lpop l"),
        ("ltrim l 0 -1", "ltrim l"),
        ("ltrim none 0 -1", ""),
        ("ltrim l 5 6", "ltrim l, del l"),
        ("setbit b 1 1", "new b, setbit b"),
        (
            "bitfield b set u8 0 64 incrby u8 0 0 overflow fail incrby u8 0 300",
            "",
        ),
        ("bitfield b set u8 0 65", "setbit b"),
        ("del b", "del b"),
        ("rpoplpush m m", "lpush m, rpop m"),
        ("lmpop 1 m right", "rpop m, del m"),
        ("sadd s x y", "new s, sadd s"),
        ("smove s t x", "srem s, new t, sadd t"),
        ("smove s t y", "srem s, del s, sadd t"),
        ("sinterstore t t none", "keymiss none, del t"),
        ("xadd e 1-1 f v", "new e, xadd e"),
        ("xadd e maxlen 1 1-2 f v", "xadd e, xtrim e"),
        ("xadd e maxlen 5 1-3 f v", "xadd e"),
        ("xsetid e 1-3", "xsetid e"),
        ("xgroup create e g 0", "xgroup-create e"),
        (
            "xreadgroup group g me streams e >",
            "xgroup-createconsumer e",
        ),
        ("xreadgroup group g me streams e >", ""),
        ("xautoclaim e g you 0 0", "xgroup-createconsumer e"),
        ("hset h f v", "new h, hset h"),
        ("hdel h f", "hdel h, del h"),
        ("hsetex h fields 2 f v g w", "new h, hset h"),
        ("hexpire h 10 fields 1 f", "hexpire h"),
        ("hgetex h persist fields 1 f", "hpersist h"),
        ("hgetex h ex 10 fields 1 f", "hexpire h"),
        ("hgetdel h fields 1 f", "hdel h"),
        ("hgetdel h fields 1 g", "hdel h, del h"),
        (
            "hsetex h ex 10 fields 2 f v g w",
            "new h, hset h, hexpire h",
        ),
        ("hsetex h keepttl fields 1 ex px", "hset h"),
        ("hpexpire h 0 fields 1 ex", "hdel h"),
        ("hsetex h px 0 fields 1 f v", "hset h, hdel h"),
        ("hpexpire h 0 fields 1 none", ""),
        ("hgetex h px 0 fields 1 g", "hdel h, del h"),
        ("zadd z 1 m", "new z, zadd z"),
        ("zadd z incr 1 m", "zincr z"),
        ("zmpop 1 z min", "zpopmin z, del z"),
        ("set a 1", "new a, set a"),
        ("rename a b", "rename_from a, new b, rename_to b"),
        ("copy b c", "new c, copy_to c"),
        ("move b 1", "move_from b, new 1:b, move_to 1:b"),
        ("expire c 0", "del c"),
        ("flushall", ""),
    ] {
        assert_eq!(events(&mut shard, line), expected, "{line}");
    }
}

#[test]
fn class_letters_match_redis() {
    for (input, expected) in [
        ("KEA", "AKE"),
        ("AKE", "AKE"),
        ("g$", "g$"),
        ("AKEmn", "AKEm"),
        ("n", "n"),
        ("m", "m"),
        ("Kn", "nK"),
        ("KEg$lshzxetdn", "AKE"),
        ("", ""),
    ] {
        assert_eq!(
            Classes::parse(input).expect(input).to_string(),
            expected,
            "{input}"
        );
    }
    assert_eq!(Classes::parse("KEq"), None);
    assert!(
        Classes::parse("Kx").unwrap().tells()
            && !Classes::parse("KE").unwrap().tells()
            && !Classes::parse("A").unwrap().tells()
    );
}
