//! `WAIT`, `WAITAOF` and `min-replicas-to-write` on a leader. Members acknowledge only after fsync,
//! so both commands count the same replicas.

use super::{Member, ReplicaSet};
use base::request::ReplyHandle;
use config::settings::Settings;
use replication::{Handle, Synced};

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
        raft: &Handle,
        is_waiting: impl Fn(&ReplyHandle) -> bool,
    ) -> Vec<(ReplyHandle, Vec<u8>, bool)> {
        self.waits.retain(|(handle, ..)| is_waiting(handle));
        let progress = |&(handle, index, target): &(ReplyHandle, u64, WaitTarget)| {
            let synced = raft.synced(index);
            (handle, target.reply(synced), target.is_met(synced))
        };
        self.waits.iter().map(progress).collect()
    }
}

impl ReplicaSet {
    /// The other members that have answered within `min-replicas-max-lag`.
    pub(crate) fn responsive_members(&self, settings: &Settings) -> usize {
        let Some(status) = self.handle().map(Handle::status) else {
            return 0;
        };
        let lag_max_ms = u64::from(settings.replicas_lag_max_s) * 1000;
        status
            .members
            .iter()
            .filter(|member| {
                member.id != status.id && (lag_max_ms == 0 || member.silent_ms <= lag_max_ms)
            })
            .count()
    }
}
