//! Answers the requests of [`crate::groups::operations`].

use super::{Outcome, encoded};
use crate::groups::operations::{CoreReply, Operation, Profile, decode, encode};
use crate::groups::replace::Replacement;
use crate::groups::replace_first::{Succession, Survivor};
use crate::net::connection::{Connection, Modes};
use crate::runtime::core::Core;
use netio::Kernel;
use persistence::records::cluster_map::View;
use replication::{CallError, GroupId, GroupRequest, Health};
use serde_json::Value;
use shards::Eviction;
use shards::command::COMMANDS_BY_NUMBER;
use shards::command::properties::Attribute;
use shards::key::PARTITION_COUNT;
use shards::stores::ServiceCommand;
use shards::wal::FeatureLevel;

/// The client addresses that one core reports.
const ADDRESSES_MAX: usize = 3;

impl<K: Kernel> Core<K> {
    pub(super) fn on_operation(&mut self, GroupRequest { body, responder, .. }: GroupRequest) {
        match decode(&body) {
            Ok(Operation::Profile) => responder.send(Ok(self.core_reply(self.profile()))),
            operation => {
                let outcome = operation.and_then(|operation| self.run_operation(operation));
                self.respond_when_committed(responder, outcome);
            }
        }
    }

    fn run_operation(&mut self, operation: Operation) -> Outcome {
        match operation {
            Operation::Assign { term, epoch, owners } if term == self.member.term() && owners.len() == usize::from(PARTITION_COUNT) => {
                self.assign_partitions(epoch, &owners).map(|()| self.core_reply(()))
            }
            Operation::Assign { .. } => Err(CallError::Unavailable("the term has ended".to_owned())),
            Operation::Holdings => self.holdings().map(|holdings| self.core_reply(holdings)),
            Operation::WasRemoved(group) => Ok(encode(&self.shared.groups.view().is_some_and(|view| view.map.was_removed(group)))),
            Operation::Replace(replacement) if self.owns_system_records() => self.replace_group(&replacement).map(|report| encode(&report)),
            Operation::ReadCopy if self.owns_system_records() => self.survivor().map(|survivor| encode(&survivor)),
            Operation::ConfirmFirstIsLost if self.owns_system_records() => {
                let survivor = self.survivor()?;
                self.confirm_lost(GroupId::FIRST, survivor.map.name(GroupId::FIRST)).map(|()| encode(&survivor))
            }
            Operation::Follow(succession) if self.owns_system_records() => {
                self.apply_succession(&succession).map(|survivor| encode(&survivor))
            }
            Operation::ReadDefinitions if self.owns_system_records() => encoded(self.survivor().map(|copy| self.whole_update(copy.map))),
            Operation::Backup { term, .. } if term != self.member.term() => {
                Err(CallError::Refused("the leader changed during the backup; try again".to_owned()))
            }
            Operation::Backup { job, step, .. } => Ok(encode(&self.shared.groups.backups.poll(job, step).map_err(CallError::Refused)?)),
            _ => Err(CallError::Refused("this request is for core 0".to_owned())),
        }
    }

    fn core_reply(&self, value: impl serde::Serialize) -> Vec<u8> {
        encode(&CoreReply { next: self.placement.partitions_of(self.id).end, value })
    }

    fn profile(&self) -> Profile {
        let plain = || self.clients.iter().filter(|conn| may_ignore_redirects(conn));
        let (loads, samples) = self.executor.heat.partition_loads();
        Profile {
            evicts: self.executor.shard.eviction() != Eviction::NoEviction,
            loads,
            samples,
            plain_clients: plain().count() as u64,
            addresses: plain().filter_map(|conn| self.kernel.peer_addr(conn.id)).take(ADDRESSES_MAX).map(|at| at.to_string()).collect(),
        }
    }

    /// Fails unless `lost` may be replaced.
    fn confirm_lost(&self, lost: GroupId, name: &str) -> Result<(), CallError> {
        let level = self.shared.feature_level().require(FeatureLevel::V4, "replacing a lost group");
        level.map_err(|error| CallError::Refused(error.to_string()))?;
        let topology = self.raft().topology(lost).ok_or_else(|| CallError::Unavailable(format!("still looking for group '{name}'")))?;
        if let Some(member) = topology.members.iter().find(|member| member.health == Health::Alive) {
            let address = &member.info.peer_address;
            return Err(CallError::Refused(format!("group '{name}' is not lost: {address} answers; recover that node, or stop it")));
        }
        Ok(())
    }

    fn survivor(&self) -> Result<Survivor, CallError> {
        match self.stored_view()? {
            Some(View { own, map }) if own != GroupId::FIRST && map.id != 0 && !map.was_removed(own) => Ok(Survivor { own, map }),
            _ => Err(CallError::Unavailable("this group has no copy of the first group's map".to_owned())),
        }
    }

    fn apply_succession(&mut self, succession: &Succession) -> Result<Survivor, CallError> {
        let Survivor { own, mut map } = self.survivor()?;
        if own == succession.group {
            let previous = map.id;
            succession.apply(&mut map).map_err(CallError::Refused)?;
            if map.id != previous {
                tracing::warn!("group '{}' was declared lost, and is being replaced", map.name(GroupId::FIRST));
                self.store_view(View { own, map: map.clone() });
            }
        }
        Ok(Survivor { own, map })
    }

    fn replace_group(&mut self, replacement: &Replacement) -> Result<Value, CallError> {
        let mut map = self.authoritative_map()?;
        let (name, lost) = (&replacement.group, replacement.lost_group(&map).map_err(CallError::Refused)?);
        self.confirm_lost(lost, name)?;
        let report = replacement.apply(&mut map, lost).map_err(CallError::Refused)?;
        if replacement.is_confirmed {
            tracing::warn!("group '{name}' was declared lost; {} replaces it", replacement.address);
            map.epoch += 1;
            self.swap_map(map)?;
        }
        Ok(report)
    }
}

/// Whether a client has used the main port for something other than discovery, administration or an SDK's services. A cluster
/// client sends its data commands to the per-core ports.
fn may_ignore_redirects(conn: &Connection) -> bool {
    let is_exempt = [Modes::CLUSTER_PORT, Modes::DOOR, Modes::REPLICA, Modes::LISTENER].into_iter().any(|mode| conn.modes.has(mode));
    conn.last_command
        .map(|number| COMMANDS_BY_NUMBER[usize::from(number)])
        .is_some_and(|command| !is_exempt && !command.properties().has(Attribute::Discovery) && ServiceCommand::of(command).is_none())
}
