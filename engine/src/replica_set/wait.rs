//! `WAIT`, `WAITAOF` and `min-replicas-to-write` on a leader. Members acknowledge only after fsync,
//! so both commands count the same replicas. In an asynchronous group, `WAIT` counts the followers
//! that have applied a write.

use super::{Member, ReplicaSet};
use base::request::ReplyHandle;
use config::settings::Settings;
use replication::{CopyState, Handle, Synced};

/// The copies that `WAIT` or `WAITAOF` asks for.
#[derive(Clone, Copy, Debug)]
pub(crate) struct WaitTarget {
    /// Whether this node must have synced. `None` for `WAIT`.
    pub(crate) local: Option<bool>,
    pub(crate) replicas: usize,
}

impl WaitTarget {
    pub(crate) fn is_met(self, synced: Synced) -> bool {
        synced.replicas >= self.replicas && (synced.local || self.local != Some(true))
    }

    pub(crate) fn reply(self, Synced { local, replicas }: Synced) -> Vec<u8> {
        match self.local {
            Some(_) => format!("*2\r\n:{}\r\n:{replicas}\r\n", u8::from(local)).into_bytes(),
            None => format!(":{replicas}\r\n").into_bytes(),
        }
    }
}

impl Member {
    /// Notes a client that waits until `target` has the log up to `index`.
    pub(crate) fn add_wait(&mut self, handle: ReplyHandle, index: u64, target: WaitTarget) {
        self.waits.push((handle, index, target));
    }

    /// Forgets the clients that no longer wait. Returns each other client's reply as of now, and
    /// whether its target is met.
    pub(crate) fn poll_waits(
        &mut self,
        set: &ReplicaSet,
        is_waiting: impl Fn(&ReplyHandle) -> bool,
    ) -> Vec<(ReplyHandle, Vec<u8>, bool)> {
        self.waits.retain(|(handle, ..)| is_waiting(handle));
        let progress = |&(handle, index, target): &(ReplyHandle, u64, WaitTarget)| {
            let synced = set.copies_of(index);
            (handle, target.reply(synced), target.is_met(synced))
        };
        self.waits.iter().map(progress).collect()
    }
}

impl ReplicaSet {
    /// The nodes that have a [`ReplicaSet::commit_index`].
    pub(crate) fn copies_of(&self, index: u64) -> Synced {
        let Some(stream) = self.stream() else {
            return self.raft().synced(index);
        };
        let followers = stream.poll_followers(index);
        Synced {
            local: false,
            replicas: followers.iter().filter(|(_, has_it)| *has_it).count(),
        }
    }

    /// The other members that have answered within `min-replicas-max-lag`.
    pub(crate) fn responsive_members(&self, settings: &Settings) -> usize {
        let Some(status) = self.handle().map(Handle::status) else {
            return 0;
        };
        let lag_max_ms = u64::from(settings.replicas_lag_max_s) * 1000;
        let copies = self.stream().map(|_| self.raft().diagnosis(None));
        let has_copy = |id| {
            copies.as_ref().is_none_or(|diagnosis| {
                let copy = diagnosis.copies.get(&id);
                copy.is_some_and(|copy| copy.state == CopyState::Whole && copy.is_connected)
            })
        };
        status
            .members
            .iter()
            .filter(|member| has_copy(member.id))
            .filter(|member| {
                member.id != status.id && (lag_max_ms == 0 || member.silent_ms <= lag_max_ms)
            })
            .count()
    }
}
