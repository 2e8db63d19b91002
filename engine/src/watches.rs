//! Change detection for `WATCH`.
//!
//! A key's owner keeps its watcher count and version. The connection stores the version it saw and
//! sends it with the transaction, which compares the two when it runs.

use base::hashing::HashMap;
use base::request::{DbKey, TxnId};
use shards::Shard;
use shards::modified_keys::{Fate, Touch};

/// The watched keys of one core.
#[derive(Debug, Default)]
pub(crate) struct Watches {
    keys: HashMap<DbKey, Watch>,
    /// The number of modifications to watched keys; the source of versions.
    touches: u64,
}

#[derive(Debug)]
struct Watch {
    /// The number of watchers. The entry is removed at zero.
    watchers: u32,
    /// The key's version.
    touched: u64,
    exists: bool,
}

/// A key's state when it was watched.
#[derive(Clone, Debug)]
pub struct Watched {
    /// The key.
    pub key: DbKey,
    touched: u64,
    existed: bool,
    /// A lock held for as long as the key is watched.
    pub(crate) hold: Option<TxnId>,
}

impl Watches {
    /// The number of watched keys.
    pub(crate) fn len(&self) -> usize {
        self.keys.len()
    }

    /// Whether no key is watched.
    pub(crate) fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    /// Adds a watcher to a key, until [`Watches::leave`].
    pub(crate) fn watch(&mut self, shard: &Shard, key: DbKey, now: u64) -> Watched {
        let exists = exists(shard, &key, now);
        let watch = self.keys.entry(key.clone()).or_insert(Watch {
            watchers: 0,
            touched: self.touches,
            exists,
        });
        watch.watchers += 1;
        watch.exists = exists;
        Watched {
            key,
            touched: watch.touched,
            existed: exists,
            hold: None,
        }
    }

    /// Removes a watcher.
    pub(crate) fn leave(&mut self, watched: &Watched) {
        let watch = self
            .keys
            .get_mut(&watched.key)
            .expect("an entry exists while the key has watchers");
        watch.watchers -= 1;
        if watch.watchers == 0 {
            self.keys.remove(&watched.key);
        }
    }

    /// Records a change to this core's keys.
    pub(crate) fn note(&mut self, shard: &Shard, touch: Touch<'_>, now: u64) {
        match touch {
            Touch::Key(_, _, Fate::Joined | Fate::Kept | Fate::Trimmed | Fate::FieldsEnded) => {}
            Touch::Key(db, key, fate) => {
                let Some(watch) = self.keys.get_mut(&(db, Box::from(key))) else {
                    return;
                };
                let exists = matches!(fate, Fate::Written | Fate::FieldsExpired);
                // Removing a key that had expired before it was watched is not a change.
                if exists || watch.exists {
                    self.touches += 1;
                    watch.touched = self.touches;
                }
                watch.exists = exists;
            }
            Touch::Database(db) => {
                for (key, watch) in self.keys.iter_mut().filter(|(key, _)| key.0 == db) {
                    let exists = exists(shard, key, now);
                    if watch.exists || exists {
                        self.touches += 1;
                        watch.touched = self.touches;
                    }
                    watch.exists = exists;
                }
            }
        }
    }

    /// Treats the selected keys as modified.
    pub(crate) fn invalidate(&mut self, select: impl Fn(&[u8]) -> bool) {
        self.touches += 1;
        self.keys
            .iter_mut()
            .filter(|(key, _)| select(&key.1))
            .for_each(|(_, watch)| watch.touched = self.touches);
    }

    /// Whether a key has changed since it was watched.
    pub(crate) fn is_changed(&self, shard: &Shard, watched: &Watched, now: u64) -> bool {
        // The client has disconnected.
        let Some(watch) = self.keys.get(&watched.key) else {
            return true;
        };
        // The key may have expired without being removed yet.
        watch.touched != watched.touched || (watched.existed && !exists(shard, &watched.key, now))
    }
}

fn exists(shard: &Shard, (db, key): &DbKey, now: u64) -> bool {
    shard.peek_metadata(*db, &shard.key(key), now).is_some()
}

#[cfg(test)]
mod tests {
    use super::*;
    use shards::shard::Expiry;
    use shards::{Db, Deadline, KeySeed, Kind, ShardConfig};

    struct Fixture {
        shard: Shard,
        watches: Watches,
    }

    impl Fixture {
        fn new() -> Fixture {
            let mut shard = Shard::new(ShardConfig {
                key_seed: KeySeed::new(1),
                chance_seed: 1,
                db_count: 2,
            });
            shard.note_touched(true);
            Fixture {
                shard,
                watches: Watches::default(),
            }
        }

        fn put(&mut self, key: &str, expiry: Expiry, now: u64) {
            let key = self.shard.key(key.as_bytes());
            self.shard.put(Db(0), &key, Kind::String, b"v", expiry, now);
            self.deliver_changes(now);
        }

        fn deliver_changes(&mut self, now: u64) {
            let touched = self.shard.take_touched();
            touched
                .iter()
                .for_each(|touch| self.watches.note(&self.shard, touch, now));
        }

        fn watch(&mut self, key: &str, now: u64) -> Watched {
            self.watches
                .watch(&self.shard, (Db(0), key.as_bytes().into()), now)
        }

        fn is_changed(&self, watched: &Watched, now: u64) -> bool {
            self.watches.is_changed(&self.shard, watched, now)
        }
    }

    #[test]
    fn write_affects_only_earlier_watchers() {
        let mut fixture = Fixture::new();
        let first = fixture.watch("a", 1);
        let other = fixture.watch("b", 1);
        fixture.put("a", Expiry::Never, 1);
        let second = fixture.watch("a", 1);
        assert!(
            fixture.is_changed(&first, 1)
                && !fixture.is_changed(&second, 1)
                && !fixture.is_changed(&other, 1)
        );
        [&first, &second, &other]
            .into_iter()
            .for_each(|watched| fixture.watches.leave(watched));
        assert!(fixture.watches.is_empty());
    }

    #[test]
    fn only_expiry_after_watch_counts_as_a_change() {
        let mut fixture = Fixture::new();
        fixture.put("early", Expiry::At(Deadline(5)), 1);
        fixture.put("late", Expiry::At(Deadline(50)), 1);
        let early = fixture.watch("early", 10);
        let late = fixture.watch("late", 10);
        assert!(!fixture.is_changed(&early, 10) && !fixture.is_changed(&late, 10));
        assert!(
            fixture.is_changed(&late, 60),
            "expired, but not yet removed"
        );
        fixture.shard.tick(60, usize::MAX);
        fixture.deliver_changes(60);
        assert!(!fixture.is_changed(&early, 60) && fixture.is_changed(&late, 60));
    }

    #[test]
    fn flush_changes_only_existing_keys() {
        let mut fixture = Fixture::new();
        fixture.put("there", Expiry::Never, 1);
        let there = fixture.watch("there", 1);
        let absent = fixture.watch("absent", 1);
        fixture.shard.clear(Db(0));
        fixture.deliver_changes(1);
        assert!(fixture.is_changed(&there, 1) && !fixture.is_changed(&absent, 1));
    }
}
