//! A core's part in an asynchronous group: replaying the stream, serving full syncs, and following
//! the definitions in the Raft log.

use super::follower::as_leader;
use super::member::Role;
use super::{Context, Member};
use persistence::asynchronous::{Pending, SectionLoader, definitions};
use persistence::raft_log::apply_streamed;
use replication::{Definitions, StreamInput};
use shards::system::SYSTEM_PARTITION;
use std::sync::Arc;

impl Context<'_> {
    /// Replays one input. The event loop must run the key hooks next.
    pub(super) fn apply_stream(&mut self, input: &StreamInput) -> Result<(), String> {
        let stream = self.set.stream().expect("the input comes from it");
        let own_partitions = self.placement.partitions_of(self.id);
        let Member {
            full_sync,
            changed,
            ready_index,
            ..
        } = &mut *self.member;
        let log = self.wal.replicated_mut();
        let limits = self.state.settings.pack_limits;
        let shared_positions = log.positions.clone();
        let positions = &mut shared_positions.borrow_mut().applied;
        as_leader(&mut self.state, |state| match (input, full_sync.as_mut()) {
            (
                StreamInput::Cut {
                    payloads, sequence, ..
                },
                mut loader,
            ) => {
                let partitions = loader
                    .as_deref()
                    .map_or(own_partitions, SectionLoader::loaded);
                for each in payloads {
                    if let Some(loader) = &mut loader {
                        loader.retain(each)?;
                        stream.note_retained(loader.retained_bytes());
                    }
                    apply_streamed(each, state.shard, limits, &partitions, positions, changed)?;
                    log.count(&each.payload);
                }
                log.index = *sequence;
                Ok(())
            }
            (StreamInput::Whole, _) => {
                *full_sync = None;
                *ready_index = 0;
                Ok(())
            }
            (_, None) => unreachable!("a full sync follows a load"),
            (StreamInput::BeginSections(partitions), Some(loader)) => {
                loader.begin_sections(partitions);
                Ok(())
            }
            (StreamInput::SectionItems(items), Some(loader)) => {
                self.loading.note_progress(items.len() as u64, 0);
                loader.load_items(items, state.shard)
            }
            (StreamInput::EndSection, Some(loader)) => {
                loader.end_section(state.shard, limits, positions, changed)
            }
        })
    }

    /// Takes the next step for the full syncs that this node sends.
    #[inline]
    pub(crate) fn step_sections(&mut self) {
        if self.member.sections.pending() == Pending::Nothing || !self.has_shard {
            return;
        }
        // A queued promotion changes the shard's position.
        let may_begin = matches!(self.member.role, Role::Follower | Role::Leader)
            && self.member.transition.is_none()
            && self.member.events.is_empty()
            && !self.is_stopping;
        let log = self.wal.replicated_mut();
        self.member
            .sections
            .step(&mut self.state, log, may_begin, self.now.wall.0);
    }

    /// Gives a passive shard the committed definitions, if they may differ from its own.
    pub(crate) fn install_definitions(&mut self) {
        if std::mem::take(&mut self.member.has_new_definitions) {
            self.install(&self.set.raft().definitions());
        }
    }

    /// Gives a passive shard the definitions as of a digest's log index. It may have older or newer
    /// ones, because they are installed apart from the queue of events.
    pub(super) fn install_definitions_of_digest(&mut self, index: u64) {
        let requested = &mut self.member.digest_definitions;
        let definitions = requested.remove(&index);
        requested.retain(|other, _| *other > index);
        if let Some(definitions) = definitions.filter(|_| self.member.is_passive()) {
            self.install(&definitions);
            self.member.has_new_definitions = true;
        }
    }

    fn install(&mut self, committed: &Definitions) {
        // Before the first leader has stored any, those of its snapshot stay.
        if committed.is_empty() {
            return;
        }
        let partitions = self.placement.partitions_of(self.id);
        if partitions.contains(&SYSTEM_PARTITION.0) {
            definitions::install(committed, self.state.shard, &mut self.member.changed);
        }
        if !self.member.is_witness {
            return;
        }
        // A witness gets no stream, and needs these to redirect clients.
        for partition in partitions.map(shards::PartitionId) {
            let known = self.state.shard.partitions().ownership(partition);
            let ownership = definitions::ownership(committed, partition);
            if let Some(ownership) = ownership.filter(|_| ownership != known) {
                self.state.shard.set_ownership(partition, ownership);
            }
        }
    }

    /// The first step of a promotion. All cores take it before any of them changes a definition.
    pub(crate) fn adopt_definitions_for_term(&mut self) {
        if self.member.is_async {
            let committed = self.set.raft().definitions();
            self.install(&committed);
            self.member.term_definitions = Some(committed);
        }
    }

    /// The definitions that the new term starts from. `None` unless its shard must be corrected
    /// by them.
    pub(crate) fn reconcile_definitions(&mut self) -> Option<Arc<Definitions>> {
        let committed = self.member.term_definitions.take()?;
        if !committed.is_empty() {
            return Some(committed);
        }
        definitions::log_all(
            self.state.shard,
            self.placement.partitions_of(self.id),
            self.state.wal_buffer,
            self.now.wall.0,
        );
        None
    }
}
