//! A core's log: what is written when, and what becomes of it.

pub mod barrier;
pub mod buffer;
pub(crate) mod commit_wait;
mod disk_space;
pub mod policy;
mod writer;

pub use writer::LogCounts;
pub(crate) use writer::{Identity, Writer};

use crate::config::settings::Settings;
use crate::fault_injection::{Bug, planted};
use crate::mesh::channels::Channel;
use crate::mesh::message::{MeshMessage, ReplyHandle};
use crate::mesh::scatter_gather::{LogStats, ShardResponse};
use crate::mesh::slot_map::CoreId;
use crate::net::connection::Connection;
use crate::persistence::data_dir::DataDir;
use crate::persistence::wal::commit_wait::CommitWaiter;
use crate::runtime::core::Core;
use crate::txn::locks::TxnId;
use disk_space::DiskSpace;
use netio::{ConnId, FileDone, FileFailure, Kernel, MonotonicNs};
use shards::Db;
use shards::wal::{Generation, Lsn, NodeId, StreamId};

/// An answer that has seen parts of commands over several cores, of which other cores may not have theirs yet.
pub(crate) struct DeferredResponse {
    pub(crate) parts: Vec<TxnId>,
    pub(crate) from: CoreId,
    pub(crate) ticket: ReplyHandle,
    pub(crate) finding: Box<ShardResponse>,
    pub(crate) until: Lsn,
}

/// Who began something with a file: the top byte of its token.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FileOwner {
    /// The writer of the log.
    Log,
    /// One core's share of a snapshot.
    Snapshot,
    /// Recovery.
    Load,
    /// Whoever keeps the snapshots of all cores, and deletes what is not needed.
    Keeper,
}

impl FileOwner {
    const ALL: [FileOwner; 4] = [FileOwner::Log, FileOwner::Snapshot, FileOwner::Load, FileOwner::Keeper];
    const SHIFT: u32 = 56;

    /// The token of this owner's request `number`.
    ///
    /// # Panics
    /// If the number needs the top byte.
    pub fn token(self, number: u64) -> u64 {
        assert!(number >> FileOwner::SHIFT == 0, "the top byte names the owner");
        (self as u64) << FileOwner::SHIFT | number
    }

    /// Whose request this is, and its number.
    ///
    /// # Panics
    /// If nobody can have made it.
    pub fn of(token: u64) -> (FileOwner, u64) {
        (FileOwner::ALL[(token >> FileOwner::SHIFT) as usize], token & ((1 << FileOwner::SHIFT) - 1))
    }
}

impl<K: Kernel> Core<K> {
    /// Begins this core's stream of a generation, whose entries' clocks are nowhere behind `clock_floor_ms`. The directory of the log
    /// exists. Commands may run when [`Core::log_is_open`].
    pub(crate) fn begin_log(&mut self, node: NodeId, generation: Generation, clock_floor_ms: u64) {
        let settings = &self.executor.settings;
        let directory = DataDir::new(settings.dir.as_ref().expect("whoever begins a log was given a directory"));
        let identity = Identity {
            directory,
            node,
            stream: StreamId { generation, core: self.id.0 },
            core_count: self.placement.core_count(),
            partitions: self.placement.partitions_of(self.id),
        };
        let mut writer = Writer::new(identity, settings.log_segment_bytes);
        writer.set_sealing(settings.log_compression, &settings.keys);
        self.writer = Some(writer);
        let clock_floor_ms = if planted(Bug::ClockFloorForgotten) { 0 } else { clock_floor_ms };
        self.entry_clock.raise(clock_floor_ms, self.kernel.now());
        self.now = self.entry_clock.advance(self.kernel.now());
        self.executor.shard.note_victims(true);
        self.executor.journal.open(clock_floor_ms);
        self.flush_wal();
    }

    /// Whether what commands do can be written.
    pub(crate) fn log_is_open(&self) -> bool {
        self.writer.as_ref().is_some_and(Writer::is_open)
    }

    /// Takes what an operator said of durability.
    pub(crate) fn apply_durability(&mut self, settings: &Settings) {
        let ladder = settings.ladder();
        if ladder != *self.executor.journal.ladder() {
            let before = self.executor.journal.ladder();
            let newly: Vec<Db> = before.newly_logged(&ladder, settings.db_count).collect();
            let gaps = match before.logs() {
                true => newly.into_iter().map(Some).collect(),
                false if newly.is_empty() => vec![],
                false => vec![None],
            };
            self.executor.journal.set_ladder(ladder);
            if let Some(saving) = self.saving.as_mut().filter(|_| !gaps.is_empty()) {
                saving.gap_is_open = true;
                let now = self.now.wall.0;
                gaps.into_iter().for_each(|db| self.executor.journal.open_gap(self.id, db, now));
            }
        }
        if let Some(writer) = &mut self.writer {
            writer.set_segment_bytes(settings.log_segment_bytes);
            writer.set_sealing(settings.log_compression, &settings.keys);
        }
    }

    /// Begins the write that is due.
    pub(crate) fn flush_wal(&mut self) {
        self.poll_barriers();
        let wanted = self.parking.wanted();
        let Core { writer, kernel, executor, now, .. } = self;
        let Some(writer) = writer else { return };
        writer.pump(kernel, &mut executor.journal, wanted, *now);
        if planted(Bug::AckedBeforeSync) {
            self.release_committed();
        }
    }

    /// When the next write or line is due; `None` if there is none, or something else must happen first.
    pub(crate) fn log_due(&self) -> Option<MonotonicNs> {
        let write = self.writer.as_ref()?.due(&self.executor.journal, self.parking.wanted());
        write.into_iter().chain(self.barrier_due()).min()
    }

    /// What the log has to do ten times a second.
    pub(crate) fn wal_tick(&mut self) {
        let Core { writer, kernel, executor, now, .. } = self;
        if let Some(writer) = writer {
            writer.round(kernel, &executor.journal, *now);
        }
    }

    /// Says in the log how late it is, if something may have expired since it last did.
    pub(crate) fn log_expiry(&mut self) {
        let counts = self.executor.shard.counts();
        let expired = counts.expired + counts.expired_fields;
        if self.executor.journal.is_on() && expired != self.expired_logged {
            let now = self.now_ms();
            if self.executor.journal.tick(now) {
                self.expired_logged = expired;
            }
        }
    }

    /// Whether nothing more should be run, because too much waits for the disk already.
    pub(crate) fn waits_for_disk(&self) -> bool {
        self.parking.is_full() || self.executor.journal.is_full()
    }

    /// Bytes that the log holds in memory.
    pub(crate) fn log_bytes(&self) -> usize {
        self.writer.as_ref().map_or(0, |writer| writer.memory_bytes() + self.executor.journal.memory_bytes() + self.parking.memory_bytes())
    }

    /// Ends the log in order, once no core will append anything any more. Whether it has.
    pub(crate) fn end_log(&mut self) -> bool {
        if self.writer.is_none() {
            // A core that ends during recovery may have no log yet while others have theirs, and those wait for its word.
            self.shared.publish_quiet(self.id);
            return true;
        }
        // Parts that this core has for others end with their commands, which are those cores' joints.
        if !self.joints.is_empty() || !self.barriers_are_settled() || !self.shared.publish_quiet(self.id) {
            return false;
        }
        if !self.open_parts.is_empty() || !self.executor.holds.is_empty() || !self.parking.is_empty() || self.peers.has_work() {
            return false;
        }
        self.writer.as_mut().is_none_or(|writer| {
            writer.end();
            writer.is_closed()
        })
    }

    /// What is answered next is told when all that was logged is durable.
    pub(crate) fn depend_on_all(&mut self) {
        let journal = &self.executor.journal;
        if journal.last() > journal.safe() {
            self.executor.depends = journal.last();
        }
    }

    /// This core's log for `INFO`.
    pub(crate) fn log_stats(&self) -> Option<LogStats> {
        let writer = self.writer.as_ref()?;
        let journal = &self.executor.journal;
        Some(LogStats {
            counts: writer.counts,
            lsn: journal.last().0,
            synced_lsn: journal.safe().0,
            waiting_bytes: journal.waiting_bytes() as u64,
            parked: self.parking.len() as u64,
            is_low: writer.room() != DiskSpace::Enough,
            refuses: journal.refuses_all(),
        })
    }

    /// Takes a connection's name if its first pending reply waits for the log.
    pub(crate) fn park_connection(&mut self, id: ConnId) {
        let Core { connections, parking, .. } = self;
        let conn: Option<&mut Connection> = connections.get_mut(id.index as usize).and_then(|slot| slot.as_deref_mut());
        if let Some(conn) = conn.filter(|conn| conn.id == id) {
            parking.park_connection(conn);
        }
    }

    /// Lets those go who have seen a part that is complete now.
    pub(crate) fn release_responses(&mut self, joint: TxnId) {
        for mut waiting in std::mem::take(&mut self.findings_behind_parts) {
            waiting.parts.retain(|part| *part != joint);
            if waiting.parts.is_empty() {
                self.send_response(waiting.from, waiting.ticket, waiting.finding, waiting.until);
            } else {
                self.findings_behind_parts.push(waiting);
            }
        }
    }

    /// Answers a question when the log is durable up to `until`.
    pub(crate) fn send_response(&mut self, from: CoreId, ticket: ReplyHandle, finding: Box<ShardResponse>, until: Lsn) {
        if until > self.executor.journal.safe() {
            return self.parking.park(until, CommitWaiter::Finding(from, ticket, finding));
        }
        self.send_message(from, Channel::Answer, MeshMessage::Finding(ticket, finding));
    }

    /// Something with a file is done.
    pub(crate) fn on_file_done(&mut self, token: u64, outcome: Result<FileDone, FileFailure>) {
        let (owner, number) = FileOwner::of(token);
        match owner {
            FileOwner::Snapshot | FileOwner::Keeper => {
                if let Some(saving) = &mut self.saving {
                    saving.take_file(owner, number, outcome);
                }
            }
            FileOwner::Log => self.take_log(number, outcome),
            // What recovery no longer wanted to know may be answered after its end.
            FileOwner::Load => {
                if let Some(load) = &mut self.loading {
                    load.take_file(number, outcome);
                }
            }
        }
    }

    fn take_log(&mut self, number: u64, outcome: Result<FileDone, FileFailure>) {
        let synced = self.executor.journal.synced();
        let now_ms = self.now_ms();
        let Core { writer, kernel, executor, .. } = self;
        let writer = writer.as_mut().expect("only a writer asks");
        if let Err(why) = writer.take(number, outcome, kernel, &mut executor.journal, now_ms) {
            self.log_broken = Some(why);
            return;
        }
        if self.executor.journal.synced() > synced {
            self.release_committed();
        }
    }

    /// Lets go what has waited for the log long enough.
    pub(crate) fn release_committed(&mut self) {
        let safe = self.executor.journal.safe();
        if !self.journeys.is_empty() {
            self.journeys.synced(safe, self.kernel.stamp_ns());
        }
        for parked in self.parking.release(safe) {
            match parked {
                CommitWaiter::Conn(id) => self.release_connection(id, safe),
                CommitWaiter::Reply(ticket, reply) => self.complete_reply(ticket, &reply),
                CommitWaiter::Served(home, ticket, reply) => {
                    self.peers.outbox(home, Channel::Ask).put_answer(ticket, |out| out.extend_from_slice(&reply));
                }
                CommitWaiter::Outcome(from, ticket, outcome) => {
                    self.send_message(from, Channel::Answer, MeshMessage::Outcome(ticket, outcome))
                }
                CommitWaiter::Answer(from, ticket, reply) => {
                    self.peers.outbox(from, Channel::Answer).put_answer(ticket, |out| out.extend_from_slice(&reply));
                }
                CommitWaiter::Finding(from, ticket, finding) => {
                    self.send_message(from, Channel::Answer, MeshMessage::Finding(ticket, finding))
                }
                CommitWaiter::Publication(ticket, publication) => {
                    self.publish(publication, ticket);
                }
                CommitWaiter::Stale(core, item) => self.peers.put(core, Channel::Answer, *item),
                CommitWaiter::Libraries(edition, sources) => self.shared.scripts.put_libraries(edition, sources),
                CommitWaiter::Held(held) => self.send_message(held.joint.core, Channel::Answer, MeshMessage::Held(held)),
                CommitWaiter::Settled(joint, reply) => {
                    self.send_message(joint.core, Channel::Answer, MeshMessage::Settled { joint, reply, late: false })
                }
            }
        }
    }

    fn release_connection(&mut self, id: ConnId, safe: Lsn) {
        let Some(conn) = self.connection(id) else { return };
        conn.parked = false;
        conn.release_ready(safe);
        self.dirty.push(id);
        self.park_connection(id);
        self.end_order(id);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_names_its_owner() {
        for owner in FileOwner::ALL {
            for number in [0, 1, (1 << 56) - 1] {
                assert_eq!(FileOwner::of(owner.token(number)), (owner, number));
            }
        }
    }
}
