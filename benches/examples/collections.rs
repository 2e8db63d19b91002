//! Runs commands on one large collection so that `ci/perf/collection_instructions` can count their
//! instructions.
//!
//! `cargo run --release -p benches -F examples --example collections --
//! zadd` runs that command 100,000 times on one key, as `redis-benchmark` does, and prints the
//! count. Setup, such as pushing the elements to pop, happens outside `measured`.

use shards::command::{COMMANDS_BY_NUMBER, Call, Handler, Resolved, resolve};
use shards::{Db, KeySeed, Shard, ShardConfig};
use wire::{Args, Proto, Reply, Span};

const NOW: u64 = 1_700_000_000_000;
const ROUNDS: u64 = 100_000;
/// The number of setup commands that build the collection.
const ROUNDS_BEFORE: u64 = 200_000;
/// The size of the member pool, chosen so that about half of the measured members are new.
const MEMBERS: u64 = 300_000;

fn main() {
    let name = std::env::args().nth(1).expect("the name of a command");
    let mut shard = Shard::new(ShardConfig {
        key_seed: KeySeed::new(7),
        chance_seed: 7,
        db_count: 16,
    });
    let words = |name: &str, index: u64| -> Vec<Vec<u8>> {
        let drawn = format!("element:{:012}", mix(index) % MEMBERS);
        let score = format!("{:012}", mix(!index) % MEMBERS);
        let words = match name {
            "lpush" => vec!["LPUSH", "mylist", &drawn],
            "rpop" => vec!["RPOP", "mylist"],
            "sadd" => vec!["SADD", "myset", &drawn],
            "hset" => vec!["HSET", "myhash", &drawn, "xxx"],
            "zadd" => vec!["ZADD", "myzset", &score, &drawn],
            _ => panic!("lpush, rpop, sadd, hset or zadd"),
        };
        words
            .into_iter()
            .map(|word| word.as_bytes().to_vec())
            .collect()
    };
    let mut reply = Vec::new();
    let before = if name == "rpop" { "lpush" } else { &name };
    for index in 0..ROUNDS_BEFORE {
        Prepared::new(&words(before, index)).run(&mut shard, &mut reply);
    }
    let prepared: Vec<Prepared> = (ROUNDS_BEFORE..ROUNDS_BEFORE + ROUNDS)
        .map(|index| Prepared::new(&words(&name, index)))
        .collect();
    measured(&mut shard, &prepared, &mut reply);
    println!("{ROUNDS}");
}

/// The function whose instructions are counted.
#[inline(never)]
fn measured(shard: &mut Shard, prepared: &[Prepared], reply: &mut Vec<u8>) {
    prepared
        .iter()
        .for_each(|request| request.run(shard, reply));
}

/// A parsed and resolved request, as the engine passes it to a shard.
struct Prepared {
    bytes: Vec<u8>,
    spans: Vec<Span>,
    handler: fn(&mut Shard, &mut Call<'_, '_>),
}

impl Prepared {
    fn new(words: &[Vec<u8>]) -> Prepared {
        let mut bytes = Vec::new();
        let mut spans = Vec::new();
        for word in words {
            spans.push(Span {
                start: bytes.len() as u32,
                len: word.len() as u32,
            });
            bytes.extend_from_slice(word);
        }
        let Resolved::Command(number) = resolve(Args::new(&bytes, &spans)) else {
            panic!("unknown command")
        };
        let Handler::Shard(handler) = COMMANDS_BY_NUMBER[usize::from(number)].handler else {
            panic!("not a shard command")
        };
        Prepared {
            bytes,
            spans,
            handler,
        }
    }

    fn run(&self, shard: &mut Shard, reply: &mut Vec<u8>) {
        reply.clear();
        let args = Args::new(&self.bytes, &self.spans);
        let key = shard.key(args.get(1));
        (self.handler)(
            shard,
            &mut Call {
                args,
                key,
                db: Db(0),
                now: NOW,
                reply: Reply::new(reply, Proto::Resp2),
            },
        );
        assert!(
            matches!(reply.first(), Some(b':' | b'$')),
            "{}",
            reply.escape_ascii()
        );
    }
}

fn mix(index: u64) -> u64 {
    let mut word = index.wrapping_mul(0x9E37_79B9_7F4A_7C15);
    word = (word ^ (word >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
    word ^ (word >> 31)
}
