//! Answers the requests of [`crate::groups::operations`].

use super::{Action, Context, Response, encoded};
use crate::groups::operations::{Operation, encode};
use crate::groups::pins;
use crate::groups::replace::Replacement;
use crate::groups::replace_first::{Succession, Survivor};
use netio::Kernel;
use persistence::records::cluster_map::{PINS_RECORD, Pins, View, pin_records, read_pins};
use replication::{CallError, GroupId, Health};
use serde_json::Value;
use shards::key::PARTITION_COUNT;

impl<K: Kernel> Context<'_, K> {
    pub(super) fn on_operation(&mut self, operation: Operation) -> Result<Response, CallError> {
        let outcome = match operation {
            Operation::Profile => return Ok(Response::After(Action::Profile)),
            Operation::Assign {
                term,
                epoch,
                owners,
            } if term == self.term && owners.len() == usize::from(PARTITION_COUNT) => {
                return Ok(Response::After(Action::Assign { epoch, owners }));
            }
            Operation::Assign { .. } => {
                Err(CallError::Unavailable("the term has ended".to_owned()))
            }
            Operation::Holdings => return Ok(Response::After(Action::Holdings)),
            Operation::WasRemoved(group) => Ok(encode(
                &self
                    .node
                    .groups()
                    .view()
                    .is_some_and(|view| view.map.was_removed(group)),
            )),
            Operation::Replace(replacement) if self.owns_system_records => self
                .replace_group(&replacement)
                .map(|report| encode(&report)),
            Operation::ReadPins if self.owns_system_records => {
                self.pins().map(|pins| encode(&pins))
            }
            Operation::Pin { partition, group } if self.owns_system_records => {
                self.pin(partition, group).map(|pins| encode(&pins))
            }
            Operation::ReadCopy if self.owns_system_records => {
                self.survivor().map(|survivor| encode(&survivor))
            }
            Operation::ConfirmFirstIsLost if self.owns_system_records => {
                let survivor = self.survivor()?;
                self.confirm_lost(GroupId::FIRST, survivor.map.name(GroupId::FIRST))
                    .map(|()| encode(&survivor))
            }
            Operation::Follow(succession) if self.owns_system_records => self
                .apply_succession(&succession)
                .map(|survivor| encode(&survivor)),
            Operation::ReadDefinitions if self.owns_system_records => {
                encoded(self.survivor().map(|copy| self.whole_update(copy.map)))
            }
            Operation::Backup { term, .. } if term != self.term => Err(CallError::Refused(
                "the leader changed during the backup; try again".to_owned(),
            )),
            Operation::Backup { job, step, .. } => Ok(encode(
                &self
                    .node
                    .groups()
                    .backups
                    .poll(job, step)
                    .map_err(CallError::Refused)?,
            )),
            _ => Err(CallError::Refused("this request is for core 0".to_owned())),
        };
        outcome.map(Response::AfterCommit)
    }

    fn pins(&self) -> Result<Pins, CallError> {
        read_pins(self.shard.system_records())
            .map_err(|error| CallError::Refused(error.to_string()))
    }

    fn pin(&mut self, partition: u16, group: Option<String>) -> Result<Pins, CallError> {
        let map = self.authoritative_map()?;
        let mut pins = self.pins()?;
        group
            .iter()
            .try_for_each(|name| pins::target(&map, name).map(drop))
            .map_err(CallError::Refused)?;
        pins.remove(&partition);
        pins.extend(group.map(|name| (partition, name)));
        self.replace_records(pin_records(&pins), |name| name == PINS_RECORD);
        Ok(pins)
    }

    /// Fails unless `lost` may be replaced.
    fn confirm_lost(&self, lost: GroupId, name: &str) -> Result<(), CallError> {
        let topology =
            self.node.handle().topology(lost).ok_or_else(|| {
                CallError::Unavailable(format!("still looking for group '{name}'"))
            })?;
        if let Some(member) = topology
            .members
            .iter()
            .find(|member| member.health == Health::Alive)
        {
            let address = &member.info.peer_address;
            return Err(CallError::Refused(format!(
                "group '{name}' is not lost: {address} answers; recover that node, or stop it"
            )));
        }
        Ok(())
    }

    fn survivor(&self) -> Result<Survivor, CallError> {
        match self.stored_view()? {
            Some(View { own, map })
                if own != GroupId::FIRST && map.id != 0 && !map.was_removed(own) =>
            {
                Ok(Survivor { own, map })
            }
            _ => Err(CallError::Unavailable(
                "this group has no copy of the first group's map".to_owned(),
            )),
        }
    }

    fn apply_succession(&mut self, succession: &Succession) -> Result<Survivor, CallError> {
        let Survivor { own, mut map } = self.survivor()?;
        if own == succession.group {
            let previous = map.id;
            succession.apply(&mut map).map_err(CallError::Refused)?;
            if map.id != previous {
                tracing::warn!(
                    "group '{}' was declared lost, and is being replaced",
                    map.name(GroupId::FIRST)
                );
                self.store_view(View {
                    own,
                    map: map.clone(),
                });
            }
        }
        Ok(Survivor { own, map })
    }

    fn replace_group(&mut self, replacement: &Replacement) -> Result<Value, CallError> {
        let mut map = self.authoritative_map()?;
        let name = &replacement.group;
        let lost = replacement.lost_group(&map).map_err(CallError::Refused)?;
        self.confirm_lost(lost, name)?;
        let report = replacement
            .apply(&mut map, lost)
            .map_err(CallError::Refused)?;
        if replacement.is_confirmed {
            tracing::warn!(
                "group '{name}' was declared lost; {} replaces it",
                replacement.address
            );
            map.epoch += 1;
            self.swap_map(map)?;
        }
        Ok(report)
    }
}
