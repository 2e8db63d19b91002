//! Executes `MIGRATE`.
//!
//! A background thread talks to the target, and the client's core polls for the result. Keys stay
//! available meanwhile. Each is watched from when it is serialized, and deleted only if unchanged.
//! A changed key is sent again under a key lock, so that a continuous writer cannot prevent
//! completion. No write is lost, and a key always exists on at least one server.

mod pool;
mod restore;
mod sender;

use crate::watches::Watched;
use base::request::{DbKey, ReplyHandle};
use restore::Restore;
use sender::Outcome;
use shards::Db;
use shards::rdb::KeyUsage;
use std::collections::HashSet;
use std::sync::{Arc, OnceLock};
use wire::Reply;

pub use pool::Idle;
pub(crate) use sender::{Server, Target};

/// Maximum concurrent migrations per core. Each uses a thread.
const IN_PROGRESS_MAX: usize = 16;

/// The options and progress of a `MIGRATE`.
#[derive(Debug)]
pub(crate) struct Plan {
    pub(crate) target: Arc<Target>,
    /// `COPY`: keep the local keys.
    pub(crate) copies: bool,
    /// `REPLACE`: overwrite keys on the target.
    pub(crate) replaces: bool,
    /// Keys that this migration has already stored on the target.
    sent: HashSet<DbKey>,
    /// The target's first error.
    refusal: Option<String>,
}

impl Plan {
    pub(crate) fn new(target: Target, copies: bool, replaces: bool) -> Plan {
        Plan {
            target: target.into(),
            copies,
            replaces,
            sent: HashSet::new(),
            refusal: None,
        }
    }

    /// Whether keys are locked when they are serialized: after the first transfer, only keys that
    /// were locked or changed remain.
    pub(crate) fn locks_keys(&self) -> bool {
        !self.sent.is_empty()
    }

    /// The step after the shards have serialized keys, or have deleted them and so `packed` is
    /// empty. `left` are the keys to retry.
    pub(crate) fn send_or_finish(self, packed: Vec<Packed>, left: Vec<DbKey>) -> Step {
        if packed.is_empty() && left.is_empty() {
            Step::Finish(self)
        } else {
            Step::Send {
                plan: self,
                packed,
                left,
            }
        }
    }

    /// Writes the final reply.
    pub(crate) fn answer(&self, reply: &mut Reply<'_>) {
        match &self.refusal {
            Some(why) => reply.error(&format!("ERR Target instance replied with error: {why}")),
            None if self.sent.is_empty() => reply.status("NOKEY"),
            None => reply.ok(),
        }
    }
}

/// A serialized key.
#[derive(Clone, Debug)]
pub struct Packed {
    pub(crate) watched: Watched,
    /// The `DUMP` payload.
    pub(crate) payload: Vec<u8>,
    /// The remaining TTL; zero if none.
    pub(crate) ttl_ms: u64,
    pub(crate) usage: KeyUsage,
}

/// What a migration does next. `left` are keys to retry afterwards.
pub(crate) enum Step {
    /// Ask the keys' owners to serialize them.
    Pack { plan: Plan, keys: Vec<DbKey> },
    /// Reserve a reply and call [`Migrations::send`].
    Send {
        plan: Plan,
        packed: Vec<Packed>,
        left: Vec<DbKey>,
    },
    /// Delete the transferred keys, unless they have changed meanwhile.
    Delete {
        plan: Plan,
        arrived: Vec<Watched>,
        left: Vec<DbKey>,
    },
    /// Reply with [`Plan::answer`].
    Finish(Plan),
    /// Reply with this encoded error.
    Fail(String),
}

/// A migration that waits for its transfer.
pub(crate) struct Migration {
    pub(crate) handle: ReplyHandle,
    pub(crate) plan: Plan,
    /// The keys of the transfer; after [`Migration::poll`], those that the target has stored.
    pub(crate) watched: Vec<Watched>,
    /// Keys still to send.
    left: Vec<DbKey>,
    outcome: Arc<OnceLock<Outcome>>,
}

impl Migration {
    /// `None` during the transfer. Then returns the keys that the target is not known to have
    /// stored, which must be unwatched.
    pub(crate) fn poll(&mut self) -> Option<Vec<Watched>> {
        let outcome = self.outcome.get()?;
        let watched = std::mem::take(&mut self.watched);
        let Ok(errors) = outcome else {
            return Some(watched);
        };
        let mut refused = Vec::new();
        for (watched, refusal) in watched.into_iter().zip(errors) {
            if let Some(why) = refusal {
                self.plan.refusal.get_or_insert_with(|| why.clone());
                refused.push(watched);
            } else {
                self.plan.sent.insert(watched.key.clone());
                self.watched.push(watched);
            }
        }
        Some(refused)
    }

    /// The step after the transfer. It deletes the keys that are still in `watched`.
    pub(crate) fn next_step(self) -> Step {
        let Migration {
            plan,
            watched,
            left,
            outcome,
            ..
        } = self;
        match outcome.get() {
            Some(Err(why)) => Step::Fail(why.clone()),
            _ if !watched.is_empty() => Step::Delete {
                plan,
                arrived: watched,
                left,
            },
            _ if !left.is_empty() => Step::Pack { plan, keys: left },
            _ => Step::Finish(plan),
        }
    }
}

/// This core's `MIGRATE` commands in progress.
#[derive(Default)]
pub(crate) struct Migrations(Vec<Migration>);

impl Migrations {
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The first step of a new migration.
    pub(crate) fn first_step(&self, plan: Plan, keys: Vec<DbKey>) -> Step {
        if self.0.len() >= IN_PROGRESS_MAX {
            return Step::Fail(
                "-ERR too many concurrent MIGRATE commands on this core\r\n".to_owned(),
            );
        }
        if keys.is_empty() {
            Step::Finish(plan)
        } else {
            Step::Pack { plan, keys }
        }
    }

    /// Starts a transfer. Without `packed` keys, it ends at the next poll.
    pub(crate) fn send(
        &mut self,
        server: &Arc<impl Server>,
        handle: ReplyHandle,
        plan: Plan,
        packed: Vec<Packed>,
        left: Vec<DbKey>,
    ) {
        let split = |packed: Packed| {
            let restore = Restore {
                key: packed.watched.key.1.to_vec(),
                payload: packed.payload,
                ttl_ms: packed.ttl_ms,
                usage: packed.usage,
                replaces: plan.replaces || plan.sent.contains(&packed.watched.key),
            };
            (packed.watched, restore)
        };
        let (watched, restores): (Vec<_>, Vec<_>) = packed.into_iter().map(split).unzip();
        let outcome = if restores.is_empty() {
            Arc::new(OnceLock::from(Ok(Vec::new())))
        } else {
            sender::send(server.clone(), plan.target.clone(), restores)
        };
        self.push(Migration {
            handle,
            plan,
            watched,
            left,
            outcome,
        });
    }

    /// Takes all migrations to poll them. Those that still wait must be pushed again.
    pub(crate) fn take(&mut self) -> Vec<Migration> {
        std::mem::take(&mut self.0)
    }

    pub(crate) fn push(&mut self, migration: Migration) {
        self.0.push(migration);
    }
}

/// The keys paired with `db`, sorted and deduplicated.
pub(crate) fn in_db<'k>(db: Db, keys: impl Iterator<Item = &'k [u8]>) -> Vec<DbKey> {
    let mut keys: Vec<DbKey> = keys.map(|key| (db, key.into())).collect();
    keys.sort_unstable();
    keys.dedup();
    keys
}
