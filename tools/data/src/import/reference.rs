//! Computes the state that an AOF should produce, for verification.
//!
//! The files are replayed into a shard in this process whose clock stands at zero, so nothing
//! expires, as when Redis loads them. This is independent of how the importer suspends expiry.
//! Large inputs are sampled by key hash to bound memory.

use super::commands::{Replay, is_script, request, with_args};
use super::expiry::TimeArgument;
use super::verify::{KeyState, hash};
use crate::ToolError;
use shards::command::{COMMANDS_BY_NUMBER, Call, Command, Handler, Resolved, keys_of, resolve};
use shards::rdb::{Entry, decode};
use shards::shard::Cursor;
use shards::{Db, KeySeed, Shard, ShardConfig};
use std::collections::HashSet;
use upstream::replay_arguments;
use wire::{Args, Proto, Reply, Value};

/// Roughly how many input bytes are replayed.
const SAMPLE_BYTES: u64 = 128 * 1024 * 1024;

/// The expected dataset.
pub(super) struct Reference {
    shard: Shard,
    /// One key in this many is sampled.
    pub(super) one_in: u64,
    /// Sampled keys whose state depends on an unsampled key, the clock or randomness.
    pub(super) unknown: HashSet<Vec<u8>>,
    /// A script was not run here, and may have changed any key.
    pub(super) skipped_script: bool,
}

impl Reference {
    pub(super) fn new(input_bytes: u64, db_count: u16) -> Reference {
        let shard = Shard::new(ShardConfig {
            key_seed: KeySeed::new(crate::now_ms()),
            chance_seed: 1,
            db_count,
        });
        Reference {
            shard,
            one_in: input_bytes / SAMPLE_BYTES + 1,
            unknown: HashSet::new(),
            skipped_script: false,
        }
    }

    /// The bytes that the stored keys use, without the tables that lead to them.
    pub(super) fn record_bytes(&self) -> u64 {
        let memory = self.shard.memory();
        memory.records.saturating_sub(memory.dead) as u64
    }

    pub(super) fn samples(&self, key: &[u8]) -> bool {
        self.one_in == 1 || hash(key).is_multiple_of(self.one_in)
    }

    fn knows(&self, key: &[u8]) -> bool {
        self.samples(key) && !self.unknown.contains(key)
    }

    pub(super) fn store(&mut self, entry: &Entry<'_>) -> Result<(), ToolError> {
        if self.samples(entry.key) {
            let mut raw = Vec::new();
            let storing = upstream::Storing {
                expires_at_ms: entry.expires_at_ms,
                replaces: true,
                ..Default::default()
            };
            storing.put_value(&mut raw, entry.key, &entry.value);
            self.call(entry.db, &raw)?;
        }
        Ok(())
    }

    /// The sampled keys of a database, including overdue ones.
    pub(super) fn keys(&self, db: u32) -> Vec<Vec<u8>> {
        let mut keys = Vec::new();
        let mut cursor = Cursor(0);
        while let Some(db) = self.db(db) {
            cursor = self.shard.scan_keys(db, cursor, 1000, 0, &mut |found| {
                keys.push(found.key.to_vec())
            });
            if cursor == Cursor(0) {
                break;
            }
        }
        keys
    }

    pub(super) fn contains(&self, db: u32, key: &[u8]) -> bool {
        self.db(db)
            .is_some_and(|db| self.shard.peek_key(db, &self.shard.key(key), 0).is_some())
    }

    /// The expected state of a key, if it is known.
    pub(super) fn state(&mut self, db: u32, key: &[u8]) -> Option<KeyState> {
        if !self.knows(key) {
            return None;
        }
        let Some(found) = self.shard.peek_key(self.db(db)?, &self.shard.key(key), 0) else {
            return Some(KeyState::Absent);
        };
        let expires_at_ms = found.deadline.map(|at| at.0);
        let reply = self.call(db, &request(&[b"DUMP", key])).ok()?;
        let Ok(Some((Value::Bulk(payload), _))) = Value::take(&reply) else {
            return None;
        };
        Some(KeyState::of(&decode(&payload).ok()?.value(), expires_at_ms))
    }

    fn db(&self, db: u32) -> Option<Db> {
        u16::try_from(db)
            .ok()
            .filter(|db| *db < self.shard.db_count())
            .map(Db)
    }

    fn call(&mut self, db: u32, raw: &[u8]) -> Result<Vec<u8>, ToolError> {
        with_args(raw, |args| Ok(self.execute(db, args)))
    }

    fn execute(&mut self, db: u32, args: Args<'_>) -> Vec<u8> {
        let mut reply = Vec::new();
        if let (Some(command), Some(db)) = (command_of(args), self.db(db))
            && let Handler::Shard(handler) = command.handler
        {
            let key = self.shard.key(
                keys_of(command, args)
                    .next()
                    .map_or(&b""[..], |index| args.get(index)),
            );
            handler(
                &mut self.shard,
                &mut Call {
                    args,
                    key,
                    db,
                    now: 0,
                    reply: Reply::new(&mut reply, Proto::Resp2),
                },
            );
        }
        reply
    }
}

fn command_of(args: Args<'_>) -> Option<&'static Command> {
    if let Resolved::Command(number) = resolve(args) {
        Some(COMMANDS_BY_NUMBER[usize::from(number)])
    } else {
        None
    }
}

impl Replay for Reference {
    fn write(&mut self, db: u32, args: Args<'_>) -> Result<(), ToolError> {
        let Some(command) = command_of(args) else {
            return Ok(());
        };
        self.skipped_script |= is_script(args);
        let keys: Vec<&[u8]> = keys_of(command, args)
            .map(|index| args.get(index))
            .collect();
        let list = replay_arguments(args)
            .filter(|_| command.name == "xadd")
            .unwrap_or_else(|| args.iter_from(0).collect());
        let is_deterministic = match command.name {
            "eval" | "evalsha" | "spop" | "sort" | "xautoclaim" => false,
            "xadd" | "xtrim" => !list.iter().any(|arg| matches!(*arg, b"*" | b"~")),
            _ => TimeArgument::find(&list[0].to_ascii_uppercase(), &list)
                .is_none_or(|time| !time.is_relative),
        };
        if matches!(command.name, "del" | "unlink")
            || (is_deterministic && keys.iter().all(|key| self.knows(key)))
        {
            return self.call(db, &request(&list)).map(drop);
        }
        for key in keys {
            if self.knows(key) {
                self.unknown.insert(key.to_vec());
            }
        }
        Ok(())
    }

    fn define(&mut self, _: u32, _: &[&[u8]]) -> Result<(), ToolError> {
        Ok(())
    }

    // The import has already reported it.
    fn skip(&mut self, _: u32, _: Args<'_>, _: &str) {}
}

#[cfg(test)]
mod tests {
    use super::*;

    fn replayed(input_bytes: u64, script: &str) -> Reference {
        let mut reference = Reference::new(input_bytes, 2);
        for command in script.split_terminator(';') {
            let args: Vec<&[u8]> = command.split_whitespace().map(str::as_bytes).collect();
            with_args(&request(&args), |args| reference.write(0, args)).unwrap();
        }
        reference
    }

    #[test]
    fn a_sample_stores_only_its_share_of_the_keys() {
        let script: String = (0..1000).map(|n| format!("SET k{n} v PXAT 5;")).collect();
        assert_eq!(replayed(SAMPLE_BYTES - 1, &script).keys(0).len(), 1000);
        let mut sample = replayed(3 * SAMPLE_BYTES, &script);
        let keys = sample.keys(0);
        assert!((150..350).contains(&keys.len()), "{}", keys.len());
        for key in keys {
            std::assert_matches!(
                sample.state(0, &key),
                Some(KeyState::Present {
                    expires_at_ms: Some(5),
                    ..
                })
            );
        }
    }

    #[test]
    fn a_sampled_key_matches_the_full_replay_or_is_unknown() {
        let empty = replayed(SAMPLE_BYTES, "");
        let (sampled, other): (Vec<_>, Vec<_>) = (0..64)
            .map(|n| format!("k{n}"))
            .partition(|key| empty.samples(key.as_bytes()));
        let a = &sampled[0];
        let b = &sampled[1];
        let x = &other[0];
        let start = format!("SET {a} 1; SET {b} 2; SET {x} 3;");
        let before = replayed(0, &start).state(0, a.as_bytes());
        for (commands, is_known) in [
            (format!("RENAME {b} {a}"), true),
            (format!("DEL {x} {a}"), true),
            (format!("MOVE {a} 1"), true),
            ("SWAPDB 0 1".to_owned(), true),
            ("FLUSHALL".to_owned(), true),
            (format!("RENAME {x} {a}"), false),
            (format!("RENAME {a} {x}"), false),
            (
                format!("COPY {x} {b} REPLACE; RENAME {b} {a}; INCR {a}"),
                false,
            ),
        ] {
            let script = format!("{start}{commands}");
            let mut full = replayed(0, &script);
            let mut sample = replayed(SAMPLE_BYTES, &script);
            assert_ne!(full.state(0, a.as_bytes()), before, "{commands}");
            for db in 0..2 {
                let expected = full.state(db, a.as_bytes()).unwrap();
                assert_eq!(
                    sample.state(db, a.as_bytes()),
                    is_known.then_some(expected),
                    "{commands}"
                );
                assert_eq!(sample.state(db, x.as_bytes()), None);
            }
        }
    }
}
