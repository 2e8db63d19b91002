//! Gives the replacement of a lost group its partitions, without a move.

use super::worker::Context;
use crate::groups::replace_first::Holdings;
use netio::Kernel;
use replication::{CallError, GroupId};
use shards::PartitionId;
use shards::partitions::{Change, Ownership, State, Usage};

impl<K: Kernel> Context<'_, K> {
    /// Logs that this group owns what `owners` gives it, with whatever data it has, and deletes the
    /// data of its other partitions. The group must not have served since it was founded.
    pub(crate) fn assign(&mut self, epoch: u64, owners: &[GroupId]) -> Result<(), CallError> {
        let own = self
            .groups
            .view()
            .filter(|_| self.may_log)
            .map(|view| view.own);
        let own =
            own.ok_or_else(|| CallError::Unavailable("the leader is starting or stopping".into()))?;
        for partition in self.placement.partitions_of(self.id).map(PartitionId) {
            let owner = owners[usize::from(partition.0)];
            let shard = &*self.shard;
            let is_blank = shard.partitions().ownership(partition).is_none()
                && shard.partition_usage(partition) == Usage::default();
            // Without a record, a partition belongs to the first group.
            if owner == own || !is_blank || own == GroupId::FIRST {
                // Restored data may have been frozen for a move that ended long ago.
                self.cancel_outgoing(partition);
                let state = if owner == own {
                    State::Owned
                } else {
                    State::Moved(owner.0)
                };
                self.log_step(partition, Change::Set(Ownership { epoch, state }));
            }
        }
        self.publish_ownership();
        Ok(())
    }

    /// What the replacement of the first group needs to know of this core's partitions.
    pub(crate) fn holdings(&self) -> Result<Holdings, CallError> {
        let own = self
            .groups
            .view()
            .filter(|_| !self.state.needs_recovery)
            .map(|view| view.own);
        let from = own.ok_or_else(|| CallError::Unavailable("the leader is starting".into()))?;
        let records = || {
            self.placement
                .partitions_of(self.id)
                .map(|partition| (partition, self.ownership(PartitionId(partition))))
        };
        Ok(Holdings {
            partitions: records()
                .filter(|(_, record)| !matches!(record.state, State::Moved(_)))
                .map(|(partition, _)| partition)
                .collect(),
            epoch: records().map(|(_, record)| record.epoch).max().unwrap_or(0),
            outgoing: self
                .state
                .outgoing
                .as_ref()
                .map(|outgoing| outgoing.as_move(from)),
        })
    }
}
