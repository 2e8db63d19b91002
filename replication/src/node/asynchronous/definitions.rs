//! Stores the [`Definitions`] in the Raft log, where each payload is a list of changes.
//!
//! The log needs no snapshot files. The leader logs all definitions again, and every member then
//! purges what precedes that copy.

use crate::api::handle::lock;
use crate::encoding::Encoding;
use crate::log::batch::Assembler;
use crate::log::record::{Body, Command, StoredSnapshot};
use crate::node::Node;
use crate::runtime::{now, sleep};
use crate::{Batch, CoreInput, DefinitionChange, DefinitionUpdate, Definitions, Error, Payload};
use rkyv::{Archive, Deserialize, Serialize};
use shards::wal::Lsn;
use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

/// The log is compacted at this size, or at twice that of the definitions if that is more.
const COMPACTION_BYTES_MIN: u64 = 4 << 20;
const STREAM_POLL: Duration = Duration::from_millis(1);

/// The bytes of a payload. The layout is part of the log format.
#[derive(Archive, Serialize, Deserialize)]
struct Changes {
    /// They replace all earlier definitions.
    is_copy: bool,
    changes: Vec<DefinitionChange>,
}

#[derive(Default)]
pub(super) struct DefinitionLog {
    /// The last log index that was replayed.
    index: Cell<u64>,
    /// The size of all values.
    bytes: Cell<u64>,
    /// The cores' updates that have not been proposed yet. Clients wait for each.
    updates: RefCell<VecDeque<(u16, DefinitionUpdate)>>,
}

enum Work {
    Update,
    Copy,
}

/// Returns whether the batch has a copy.
fn apply(batch: &Batch, definitions: &mut Definitions) -> Result<bool, Error> {
    let mut has_copy = false;
    for payload in &batch.payloads {
        let Changes { is_copy, changes } = Changes::decode(&payload.bytes).ok_or_else(|| {
            Error::runtime(format!(
                "cannot decode the definitions at log index {}; upgrade this node if the leader \
                 is newer",
                batch.index
            ))
        })?;
        if is_copy {
            definitions.clear();
            has_copy = true;
        }
        for DefinitionChange { key, value } in changes {
            match value {
                Some(value) => definitions.insert(key, value.into()),
                None => definitions.remove(&key),
            };
        }
    }
    Ok(has_copy)
}

impl Node {
    fn definition_log(&self) -> &DefinitionLog {
        &self.asynchronous().definitions
    }

    pub(super) fn definitions_index(&self) -> u64 {
        self.definition_log().index.get()
    }

    pub(in crate::node) fn queue_update(&self, core: u16, update: DefinitionUpdate) {
        if self.serving_term() == Some(update.term) {
            let updates = &self.definition_log().updates;
            updates.borrow_mut().push_back((core, update));
        }
    }

    pub(in crate::node) fn has_queued_updates(&self) -> bool {
        let asynchronous = self.asynchronous.as_ref();
        asynchronous.is_some_and(|each| !each.definitions.updates.borrow().is_empty())
    }

    pub(super) fn forget_updates(&self) {
        self.definition_log().updates.take();
    }

    /// Replays the committed log, on the leader too.
    pub(super) async fn replay_definitions(&self) -> Result<(), Error> {
        loop {
            let has_snapshot = || self.log.stats().snapshot_index >= self.log.state().base().index;
            self.changed.wait_until(has_snapshot).await;
            self.replay_from(self.snapshot()).await?;
        }
    }

    /// Returns once an installed snapshot has replaced the next entry.
    async fn replay_from(&self, snapshot: StoredSnapshot) -> Result<(), Error> {
        let mut definitions = Definitions::new();
        let mut has_changed = false;
        let mut replayed = snapshot.index();
        let mut assembler = Assembler::new(snapshot.checkpoint);
        loop {
            // Before the copy that follows a snapshot, the definitions are incomplete.
            if replayed >= snapshot.end_index && std::mem::take(&mut has_changed) {
                self.publish_definitions(&definitions);
            }
            self.definition_log().index.set(replayed);
            self.cores
                .update_all(|core| core.applied = core.applied.max(replayed));
            self.changed.notify();
            let next = assembler.index() + 1;
            self.changed
                .wait_until(|| next <= self.log.state().commit)
                .await;
            if next <= self.log.state().base().index {
                return Ok(());
            }
            let committed = next..self.log.state().commit + 1;
            for entry in self.log.read(committed).await? {
                let Some(batch) = assembler.push(&entry) else {
                    continue;
                };
                has_changed |= !batch.payloads.is_empty();
                if apply(&batch, &mut definitions)? {
                    self.start_log_at(replayed, batch.index).await;
                }
                replayed = batch.index;
                if let Body::Command(Command::Digest { time_ms }) = entry.body
                    && self.serving_term().is_none()
                    && self.stream().holding().position.is_some()
                {
                    if std::mem::take(&mut has_changed) {
                        self.publish_definitions(&definitions);
                    }
                    let published = lock(&self.shared.stored.definitions).clone();
                    self.cores
                        .send_input(0, CoreInput::DefinitionsOfDigest(batch.index, published));
                    self.cores.request_digest(batch.index, time_ms);
                }
            }
        }
    }

    fn publish_definitions(&self, definitions: &Definitions) {
        let bytes = definitions.values().map(|value| value.len() as u64).sum();
        self.definition_log().bytes.set(bytes);
        *lock(&self.shared.stored.definitions) = Arc::new(definitions.clone());
        self.cores.send_input(0, CoreInput::DefinitionsChanged);
    }

    /// Records that the entries after `index` suffice, because those up to `end_index` are a copy.
    async fn start_log_at(&self, index: u64, end_index: u64) {
        let checkpoint = self.log.state().checkpoint(index);
        if let Some(checkpoint) = checkpoint.filter(|_| index > self.snapshot().index()) {
            self.replace_snapshot(StoredSnapshot {
                checkpoint,
                end_index,
                dir: None,
            })
            .await;
        }
    }

    /// Proposes the cores' updates, and a copy whenever the log has grown. It never returns.
    pub(super) async fn store_definitions(&self, term: u64) {
        // The snapshot that the last copy replaces.
        let mut copied_after = None;
        // A copy repeats the last LSN of core 0, so that its commit acknowledges nothing.
        let mut first_core_lsn = Lsn(0);
        loop {
            let next_work = || {
                if self.has_queued_updates() {
                    return Some(Work::Update);
                }
                let is_new = copied_after != Some(self.snapshot().index());
                (is_new && self.is_copy_due()).then_some(Work::Copy)
            };
            let (core, lsn, changes) = match self.changed.wait_for(next_work).await {
                Work::Update => {
                    let (core, update) = self.take_update().await;
                    if core == 0 {
                        first_core_lsn = update.lsn;
                    }
                    let changes = Changes {
                        is_copy: false,
                        changes: update.changes,
                    };
                    (core, update.lsn, changes)
                }
                Work::Copy => {
                    copied_after = Some(self.snapshot().index());
                    (0, first_core_lsn, self.copy_definitions())
                }
            };
            let payload = Payload {
                core,
                first_lsn: lsn,
                last_lsn: lsn,
                bytes: changes.encode(Vec::new()),
                ..Payload::default()
            };
            self.with_proposer(term, |proposer| proposer.cutter.append(core, payload, 0));
            self.changed.notify();
        }
    }

    /// A copy must include every change that was proposed before it.
    fn is_copy_due(&self) -> bool {
        let bytes_min = COMPACTION_BYTES_MIN.min(self.config.limits.snapshot_after_bytes);
        let bytes_max = bytes_min.max(2 * self.definition_log().bytes.get());
        self.has_committed_everything()
            && self.definitions_index() == self.log.state().commit
            && self.log.bytes_after(self.snapshot().end_index) > bytes_max
    }

    fn copy_definitions(&self) -> Changes {
        let definitions = lock(&self.shared.stored.definitions).clone();
        let changes = definitions.iter().map(|(key, value)| DefinitionChange {
            key: key.clone(),
            value: Some(value.to_vec()),
        });
        Changes {
            is_copy: true,
            changes: changes.collect(),
        }
    }

    /// The update stays queued while it waits for the followers, so that a drain waits too.
    async fn take_update(&self) -> (u16, DefinitionUpdate) {
        let updates = &self.definition_log().updates;
        let awaited = updates
            .borrow()
            .front()
            .filter(|(_, update)| update.awaits_followers)
            .map(|(core, update)| (*core, update.lsn));
        if let Some((core, lsn)) = awaited {
            let limit = self.config.timeouts.election;
            let deadline = now() + limit;
            while !self.stream().has_streamed(core, lsn) && now() < deadline {
                sleep(STREAM_POLL).await;
            }
            let followers = self.other_data_members();
            self.followers_with_all_writes(&followers, limit, limit)
                .await;
        }
        let update = updates.borrow_mut().pop_front();
        update.expect("only this task takes updates")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::DefinitionKey;

    /// A payload of data format 6.
    const FIXTURE: &str = "tests/format-6/definitions";

    #[test]
    fn the_stored_layout_is_stable_and_a_copy_replaces_everything() {
        let set = |key, value: &[u8]| DefinitionChange {
            key,
            value: Some(value.to_vec()),
        };
        let changes = vec![
            set(DefinitionKey::SystemRecord(b"user/a".into()), b"rules"),
            set(DefinitionKey::Library(b"lib".into()), b"code"),
            set(DefinitionKey::Ownership(255), b"claim"),
            set(DefinitionKey::LastErasure, b"time"),
            DefinitionChange {
                key: DefinitionKey::Library(b"lib".into()),
                value: None,
            },
        ];
        let encoded = Changes {
            is_copy: true,
            changes,
        }
        .encode(Vec::new());
        let stored = std::fs::read(FIXTURE).unwrap();
        assert_eq!(encoded, stored);

        let batch = Batch {
            index: 1,
            term: 1,
            time_ms: 0,
            payloads: vec![Payload {
                bytes: stored,
                ..Payload::default()
            }],
        };
        let mut definitions = Definitions::from([(DefinitionKey::Ownership(0), Arc::default())]);
        assert!(apply(&batch, &mut definitions).unwrap());
        let values: Vec<&[u8]> = definitions.values().map(|value| &**value).collect();
        assert_eq!(values, [&b"rules"[..], b"claim", b"time"]);
    }
}
