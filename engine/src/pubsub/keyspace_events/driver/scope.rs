//! `notify-keyspace-scope primary`: a subscriber gets only the events of keys that its port serves.
//!
//! Events are filtered on delivery, so the setting concerns one node and needs no agreement between the groups.

use crate::pubsub::Publication;
use crate::runtime::core::Core;
use config::settings::extended::KEYSPACE_SCOPE;
use netio::Kernel;
use shards::{PartitionId, Slot};

impl<K: Kernel> Core<K> {
    /// Whether a message from another node is an event of another group, which this node withholds.
    pub(in crate::pubsub) fn is_event_of_other_group(&self, publication: &Publication) -> bool {
        let view = || self.shared.groups.view();
        self.scoped_slot(publication)
            .is_some_and(|slot| view().is_some_and(|view| self.shared.moves.owner(&view, PartitionId::of(slot)) != view.own))
    }

    /// Whether a message is an event of another core, which the subscribers on this core's port do not get.
    pub(in crate::pubsub) fn is_event_of_other_core(&self, publication: &Publication) -> bool {
        self.scoped_slot(publication).is_some_and(|slot| self.placement.core_of(slot) != self.id)
    }

    /// The slot of an event's key, if events are limited to their primary.
    fn scoped_slot(&self, publication: &Publication) -> Option<Slot> {
        let (kind, rest) = publication.channel().strip_prefix(b"__key").filter(|_| !publication.is_shard)?.split_at_checked(6)?;
        let key = match kind {
            b"space@" => rest.splitn(2, |byte| *byte == b':').nth(1)?,
            b"event@" => publication.message(),
            _ => return None,
        };
        (KEYSPACE_SCOPE.text(&self.executor.settings) == "primary").then(|| Slot::of(key))
    }
}
