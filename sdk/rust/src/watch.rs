//! Watches and local copies of versioned keys. They long-poll from the next revision, so they
//! resume on any connection.

use std::collections::{BTreeMap, VecDeque};

use redis::{FromRedisValue, ParsingError, Value, cmd};
use wire::Code;

use crate::transport::POLL_MS;
use crate::{Entry, Keys, Result};

/// A change to a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// The key was written.
    Put(Entry),
    /// The key was deleted. The entry has only its key and `mod_revision`.
    Delete(Entry),
}

impl Change {
    /// The entry of either kind of change.
    pub fn entry(&self) -> &Entry {
        let (Change::Put(entry) | Change::Delete(entry)) = self;
        entry
    }
}

impl FromRedisValue for Change {
    fn from_redis_value(reply: Value) -> std::result::Result<Change, ParsingError> {
        let (kind, entry, _): (String, Entry, Value) = redis::from_redis_value(reply)?;
        Ok(if kind == "put" {
            Change::Put(entry)
        } else {
            Change::Delete(entry)
        })
    }
}

impl Keys {
    /// Watches a prefix from revision `start`, or from this call.
    pub async fn watch(&self, prefix: impl Into<Vec<u8>>, start: Option<i64>) -> Result<Watch> {
        let prefix = prefix.into();
        let next = match start.filter(|start| *start != 0) {
            Some(start) => start,
            None => {
                self.transport
                    .call::<(i64, i64, Value)>(cmd("KV.WATCH").arg(&prefix).arg("PREFIX"), true)
                    .await?
                    .1
            }
        };
        Ok(Watch {
            keys: self.clone(),
            prefix,
            next,
            pending: VecDeque::new(),
        })
    }

    /// Keeps a local copy of a prefix.
    pub fn mirror(&self, prefix: impl Into<Vec<u8>>) -> Mirror {
        Mirror {
            keys: self.clone(),
            prefix: prefix.into(),
            watch: None,
            entries: BTreeMap::new(),
        }
    }
}

/// Returns each change once, across failovers.
pub struct Watch {
    keys: Keys,
    prefix: Vec<u8>,
    next: i64,
    /// The rest of the last page, which holds only whole revisions.
    pending: VecDeque<Change>,
}

impl Watch {
    /// Waits for the changes of one revision, through an outage of any length. Fails with
    /// `COMPACTED` if the history is gone. Dropping the future loses no change.
    pub async fn next(&mut self) -> Result<Vec<Change>> {
        while self.pending.is_empty() {
            let arguments = (&self.prefix, "PREFIX", "FROM", self.next, "BLOCK", POLL_MS);
            let (_, next, changes): (i64, i64, Vec<Change>) = self
                .keys
                .transport
                .poll(cmd("KV.WATCH").arg(arguments), None)
                .await?;
            self.next = next;
            self.pending = changes.into();
        }
        let revision = self.pending[0].entry().mod_revision;
        let count = self
            .pending
            .partition_point(|change| change.entry().mod_revision == revision);
        Ok(self.pending.drain(..count).collect())
    }
}

/// A local copy of a prefix, which reloads itself after a compaction.
pub struct Mirror {
    keys: Keys,
    prefix: Vec<u8>,
    watch: Option<Watch>,
    entries: BTreeMap<Vec<u8>, Entry>,
}

impl Mirror {
    /// Returns the current entries on the first call, and then those after each revision. Dropping
    /// the future loses no change.
    pub async fn next(&mut self) -> Result<&BTreeMap<Vec<u8>, Entry>> {
        loop {
            match self.advance().await {
                Err(error) if error.is(Code::Compacted) => self.watch = None,
                result => return result.map(|()| &self.entries),
            }
        }
    }

    async fn advance(&mut self) -> Result<()> {
        let Some(watch) = &mut self.watch else {
            let (revision, entries) = self.keys.range(&self.prefix).await?;
            self.watch = Some(
                self.keys
                    .watch(self.prefix.clone(), Some(revision + 1))
                    .await?,
            );
            self.entries = entries
                .into_iter()
                .map(|entry| (entry.key.clone(), entry))
                .collect();
            return Ok(());
        };
        for change in watch.next().await? {
            match change {
                Change::Put(entry) => self.entries.insert(entry.key.clone(), entry),
                Change::Delete(entry) => self.entries.remove(&entry.key),
            };
        }
        Ok(())
    }
}
