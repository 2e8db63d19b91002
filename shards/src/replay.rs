//! WAL replay: runs each entry through the normal command handler at the entry's timestamp, and
//! discards the reply.
//!
//! Replay ignores the memory limit, because evictions are logged. The caller must not run
//! [`Shard::tick`] between the WALs of different cores: their clocks differ, so a key that has
//! expired in one may still be alive for the next entry of another.

mod lost;
pub mod reference;
mod server_operation;
mod skew;

pub use skew::{Divergence, Resolution, StreamReplay};

use crate::cold::Reader;
use crate::command::properties::{Action, KeyspaceAction};
use crate::command::{COMMANDS_BY_NUMBER, Call, Command, Handler, Resolved, keys_of, resolve};
use crate::key::{Db, Key, PARTITION_COUNT, PartitionId};
use crate::shard::{ReplayBuffers, Shard};
use crate::stores::StoreId;
use crate::value::json::Rules;
use crate::wal::{Body, Entry, LogError, PARTITION_ALL, refused};
use server_operation::ServerOperation;
use wire::slot::Slot;
use wire::{Args, Proto, Reply};

/// The capacity retained in the buffer for discarded replies.
const RETAINED_REPLY_BYTES_MAX: usize = 64 * 1024;

impl Shard {
    /// Applies an entry to the partitions that `partitions` selects: its own, or each selected one
    /// if it applies to all. Costs about as much as the command.
    ///
    /// # Errors
    /// If this version could not have written the entry. Nothing is changed then, and the shard no
    /// longer matches the WAL.
    pub fn replay(
        &mut self,
        entry: &Entry<'_>,
        partitions: &dyn Fn(u16) -> bool,
    ) -> Result<(), LogError> {
        self.replay_with(entry, partitions, |shard, command| {
            command
                .run(shard, entry.clock_ms)
                .map(drop)
                .map_err(refused)
        })
    }

    /// Like [`Shard::replay`], but the inner error is that of a valid command which failed.
    ///
    /// # Errors
    /// If the entry is malformed, or names an unknown command or database.
    pub fn try_replay(
        &mut self,
        entry: &Entry<'_>,
        partitions: &dyn Fn(u16) -> bool,
    ) -> Result<Result<(), String>, LogError> {
        let mut outcome = Ok(());
        self.replay_with(entry, partitions, |shard, command| {
            outcome = command.run(shard, entry.clock_ms).map(drop);
            Ok(())
        })?;
        Ok(outcome)
    }

    /// Starts to read the cold values that replaying an entry needs. Returns whether there is
    /// nothing to wait for.
    pub fn prefetch_entry(&self, entry: &Entry<'_>) -> bool {
        if let Body::StoreChange { name, effects } = entry.body {
            return !self.stores().has_spilled()
                || self.stores().prefetch_replay(
                    &StoreId {
                        db: entry.db.0,
                        name: name.into(),
                    },
                    effects,
                );
        }
        let Body::Command(encoded_args) = entry.body else {
            return true;
        };
        // Replay will refuse such an entry.
        if entry.db.0 >= self.db_count() {
            return true;
        }
        let mut spans = Vec::new();
        let args = encoded_args.spans(&mut spans);
        !command_of(args)
            .is_ok_and(|(command, _)| self.awaits_disk(command, args, entry.db, Reader::Background))
    }

    /// Validates and applies an entry, leaving commands on keys to `run`.
    fn replay_with(
        &mut self,
        entry: &Entry<'_>,
        partitions: &dyn Fn(u16) -> bool,
        run: impl FnOnce(&mut Shard, &mut LoggedCommand<'_>) -> Result<(), LogError>,
    ) -> Result<(), LogError> {
        self.limit_cold_copies();
        if let Some(operation) = ServerOperation::decode(entry)? {
            return operation.apply(self, partitions);
        }
        self.check_db(entry)?;
        if entry.partition == PARTITION_ALL {
            return self.replay_everywhere(entry, partitions);
        }
        if entry.partition >= PARTITION_COUNT {
            return Err(refused(format!("invalid partition {}", entry.partition)));
        }
        if !partitions(entry.partition) {
            return Ok(());
        }
        match entry.body {
            Body::Command(encoded_args) => {
                let ReplayBuffers {
                    mut spans,
                    mut reply,
                } = std::mem::take(self.replay_buffers_mut());
                let result = self
                    .logged_command(entry, encoded_args.spans(&mut spans), &mut reply)
                    .and_then(|mut logged| {
                        let is_lost = lost::loses_command(
                            self,
                            logged.command,
                            logged.args,
                            entry.db,
                            entry.clock_ms,
                        );
                        if is_lost {
                            Ok(())
                        } else {
                            self.restore_collections(
                                logged.command,
                                logged.args,
                                entry.db,
                                entry.clock_ms,
                            );
                            run(self, &mut logged)
                        }
                    });
                reply.clear();
                reply.shrink_to(RETAINED_REPLY_BYTES_MAX);
                *self.replay_buffers_mut() = ReplayBuffers { spans, reply };
                result
            }
            Body::Store {
                key,
                record: Some(record),
            } => {
                let key = self.key_in(entry, key)?;
                lost::forget(self, entry.db, key.bytes);
                self.import(entry.db, &key, record, entry.clock_ms)
                    .map_err(|_| refused("malformed record"))
            }
            Body::Store { key, record: None } | Body::Evict { key } => {
                let key = self.key_in(entry, key)?;
                lost::forget(self, entry.db, key.bytes);
                self.delete(entry.db, &key, entry.clock_ms);
                Ok(())
            }
            Body::StoreChange { name, effects } => {
                in_partition(entry, Slot::of(name))?;
                self.replay_store(entry.db, name, effects)
            }
            Body::Cut(_) => Err(refused("a cut must concern all partitions")),
            // Only the reset of a replica set's clock logs a tick for a single partition.
            Body::Tick => {
                self.expire_partition(PartitionId(entry.partition), entry.clock_ms);
                Ok(())
            }
        }
    }

    /// Whether the running handler replays a logged command.
    pub(crate) fn is_replaying(&self) -> bool {
        self.json_rules == Rules::Logged
    }

    fn check_db(&self, entry: &Entry<'_>) -> Result<(), LogError> {
        if entry.db.0 < self.db_count() {
            return Ok(());
        }
        Err(refused(format!(
            "entry for database {}, but only {} are configured: set `databases` to its previous \
             value",
            entry.db.0,
            self.db_count()
        )))
    }

    fn logged_command<'a>(
        &self,
        entry: &Entry<'_>,
        args: Args<'a>,
        reply: &'a mut Vec<u8>,
    ) -> Result<LoggedCommand<'a>, LogError> {
        let (command, handler) = command_of(args)?;
        let mut keys = keys_of(command, args);
        let Some(first) = keys.next() else {
            return Err(refused(format!("{} has no keys", command.full_name)));
        };
        let key = self.key_in(entry, args.get(first))?;
        for index in keys {
            in_partition(entry, Slot::of(args.get(index)))?;
        }
        Ok(LoggedCommand {
            command,
            handler,
            args,
            key,
            db: entry.db,
            reply,
        })
    }

    /// Applies a whole-database command to the selected partitions only.
    fn replay_everywhere(
        &mut self,
        entry: &Entry<'_>,
        partitions: &dyn Fn(u16) -> bool,
    ) -> Result<(), LogError> {
        let Body::Command(encoded_args) = entry.body else {
            return if entry.is_marker() {
                Ok(())
            } else {
                Err(refused("one key cannot be in all partitions"))
            };
        };
        let mut spans = Vec::new();
        let args = encoded_args.spans(&mut spans);
        let (command, _) = command_of(args)?;
        match command.properties.action {
            Action::Keyspace(KeyspaceAction::Flush) => self.clear_partitions(entry.db, partitions),
            Action::Keyspace(KeyspaceAction::FlushAll) => {
                (0..self.db_count()).for_each(|db| self.clear_partitions(Db(db), partitions))
            }
            Action::Keyspace(KeyspaceAction::Swap) => {
                let [first, second] = [1, 2].map(|index| {
                    std::str::from_utf8(args.get(index))
                        .ok()
                        .and_then(|text| text.parse().ok())
                });
                match (
                    first.and_then(|db| Call::db_of(self, db)),
                    second.and_then(|db| Call::db_of(self, db)),
                ) {
                    (Some(first), Some(second)) => self.swap_partitions(first, second, partitions),
                    _ => return Err(refused("swapdb names a database that does not exist")),
                }
            }
            _ => {
                return Err(refused(format!(
                    "{} does not apply to all partitions",
                    command.full_name
                )));
            }
        }
        Ok(())
    }

    /// A key that must be in the entry's partition.
    fn key_in<'k>(&self, entry: &Entry<'_>, bytes: &'k [u8]) -> Result<Key<'k>, LogError> {
        let key = self.key(bytes);
        in_partition(entry, key.slot).map(|()| key)
    }
}

/// Entries are filtered by partition, so a key outside its entry's partition would be replayed on
/// the wrong shard.
fn in_partition(entry: &Entry<'_>, slot: Slot) -> Result<(), LogError> {
    if PartitionId::of(slot).0 == entry.partition {
        Ok(())
    } else {
        Err(refused("a key outside its entry's partition"))
    }
}

/// A validated command from the WAL.
struct LoggedCommand<'a> {
    command: &'static Command,
    handler: ShardHandler,
    args: Args<'a>,
    key: Key<'a>,
    db: Db,
    reply: &'a mut Vec<u8>,
}

impl LoggedCommand<'_> {
    /// Runs the command at `now`. Returns whether it changed anything, or its error.
    fn run(&mut self, shard: &mut Shard, now: u64) -> Result<bool, String> {
        let changes = shard.changes();
        self.reply.clear();
        // The command was admitted when it was logged.
        let mut call = Call {
            args: self.args,
            key: self.key,
            db: self.db,
            now,
            reply: Reply::new(self.reply, Proto::Resp2),
        };
        shard.json_rules = Rules::Logged;
        shard.without_admission(|shard| (self.handler)(shard, &mut call));
        shard.json_rules = Rules::Redis;
        match self.reply.first() {
            Some(b'-') => Err(format!(
                "{} failed with {}",
                self.command.full_name,
                String::from_utf8_lossy(self.reply).trim_end()
            )),
            _ => Ok(shard.changes() != changes),
        }
    }
}

type ShardHandler = fn(&mut Shard, &mut Call<'_, '_>);

fn command_of(args: Args<'_>) -> Result<(&'static Command, ShardHandler), LogError> {
    let Resolved::Command(number) = resolve(args) else {
        let name = String::from_utf8_lossy(&args.get(0)[..args.get(0).len().min(64)]).into_owned();
        return Err(refused(format!(
            "'{name}' is an unknown command or has the wrong number of arguments"
        )));
    };
    let command = COMMANDS_BY_NUMBER[usize::from(number)];
    match command.handler {
        Handler::Shard(handler) => Ok((command, handler)),
        _ => Err(refused(format!("{} changes no data", command.full_name))),
    }
}
