//! `--preset`: the commands of typical applications.
//!
//! Every command names keys of one slot, so the presets run in cluster mode too. Their data stays
//! bounded however long they run.

use crate::keys::{KeyShape, THETA_YCSB};

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Preset {
    /// Strings with a sliding TTL: GETEX, SET and DEL
    Sessions,
    /// Reliable queues on lists: LPUSH, LMOVE, RPOP and LLEN
    Queues,
    /// Fixed-window counters, updated by a script: EVAL and PTTL
    RateLimiters,
    /// Sorted sets: ZINCRBY, ZREVRANK and ZREVRANGE
    Leaderboards,
}

/// The values of options that the user leaves out.
pub(crate) struct Defaults {
    pub(crate) key_prefix: &'static str,
    pub(crate) keys: u64,
    pub(crate) shape: KeyShape,
    pub(crate) value_size: &'static str,
    pub(crate) ttl: Option<&'static str>,
    /// How often `--load` sends the first command to each key.
    pub(crate) load_rounds: u64,
}

/// The defaults without a preset.
pub(crate) const PLAIN: Defaults = Defaults {
    key_prefix: "key:",
    keys: 100_000,
    shape: KeyShape::Uniform,
    value_size: "64",
    ttl: None,
    load_rounds: 1,
};

/// One command of a preset.
pub(crate) struct Part {
    pub(crate) name: &'static str,
    pub(crate) weight: f64,
    pub(crate) is_write: bool,
    pub(crate) template: String,
}

/// Counts a request, and starts the window with the first one.
const LIMITER_SCRIPT: &str = "local n = redis.call('INCR', KEYS[1]) \
    if n == 1 then redis.call('PEXPIRE', KEYS[1], ARGV[1]) end return n";

impl Preset {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Preset::Sessions => "sessions",
            Preset::Queues => "queues",
            Preset::RateLimiters => "rate-limiters",
            Preset::Leaderboards => "leaderboards",
        }
    }

    /// Each preset has a prefix of its own, because their keys have different types.
    pub(crate) fn defaults(self) -> Defaults {
        match self {
            Preset::Sessions => Defaults {
                key_prefix: "key:session:",
                value_size: "512",
                ttl: Some("30m"),
                ..PLAIN
            },
            Preset::Queues => Defaults {
                key_prefix: "key:queue:",
                keys: 16,
                value_size: "256",
                load_rounds: 100,
                ..PLAIN
            },
            Preset::RateLimiters => Defaults {
                key_prefix: "key:limit:",
                shape: KeyShape::Zipf { theta: THETA_YCSB },
                ttl: Some("1m"),
                ..PLAIN
            },
            Preset::Leaderboards => Defaults {
                key_prefix: "key:board:",
                keys: 16,
                load_rounds: 10_000,
                ..PLAIN
            },
        }
    }

    /// The commands; the first one creates a key. `ttl_ms` matters only to presets with a default
    /// TTL. `has_hash_tag` is whether the key prefix has one.
    pub(crate) fn parts(self, ttl_ms: u64, has_hash_tag: bool) -> Vec<Part> {
        let write = |name, weight, template: &str| Part {
            name,
            weight,
            is_write: true,
            template: template.to_string(),
        };
        let read = |name, weight, template: &str| Part {
            is_write: false,
            ..write(name, weight, template)
        };
        match self {
            Preset::Sessions => vec![
                write("save", 19.0, &format!("SET __key__ __data__ PX {ttl_ms}")),
                write("resume", 80.0, &format!("GETEX __key__ PX {ttl_ms}")),
                write("logout", 1.0, "DEL __key__"),
            ],
            Preset::Queues => {
                // Either name is in the slot of its queue.
                let active = if has_hash_tag {
                    "__key__:active"
                } else {
                    "{__key__}:active"
                };
                // Each stage is slightly faster than the one before, so that no list keeps growing.
                vec![
                    write("enqueue", 32.0, "LPUSH __key__ __data__"),
                    write("claim", 33.0, &format!("LMOVE __key__ {active} RIGHT LEFT")),
                    write("acknowledge", 34.0, &format!("RPOP {active}")),
                    read("depth", 1.0, "LLEN __key__"),
                ]
            }
            Preset::RateLimiters => vec![
                write(
                    "count",
                    95.0,
                    &format!("EVAL \"{LIMITER_SCRIPT}\" 1 __key__ {ttl_ms}"),
                ),
                read("retry_after", 5.0, "PTTL __key__"),
            ],
            Preset::Leaderboards => vec![
                write(
                    "score",
                    30.0,
                    "ZINCRBY __key__ __rand_100__ player:__rand_10000__",
                ),
                read("rank", 40.0, "ZREVRANK __key__ player:__rand_10000__"),
                read("top", 30.0, "ZREVRANGE __key__ 0 9 WITHSCORES"),
            ],
        }
    }
}
