//! The names and slots of the stores that namespaces have for their state machines. See
//! `docs/internals/versioned-store.md`.

use super::ServiceCommand;
use crate::key::{Db, PARTITION_COUNT, PartitionId};
use std::sync::atomic::AtomicU8;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, LazyLock};
use store::layout::{Layout, Target, store_name};
use store::{Error, Result};
use wire::Args;
use wire::slot::Slot;

/// About 256 divided by the golden ratio, and odd. Consecutive stores and namespaces thus differ in
/// their core, which owns a contiguous range of partitions, and in their group, which owns evenly
/// spaced ones.
const PARTITION_STRIDE: usize = 157;

/// For each partition, the lowest number that hashes to it.
static TAGS: LazyLock<Vec<u16>> = LazyLock::new(|| {
    let mut tags = vec![0; PARTITION_COUNT.into()];
    for tag in (0..512_u16).rev() {
        tags[usize::from(PartitionId::of(Slot::of(tag.to_string().as_bytes())).0)] = tag;
    }
    tags
});

/// A hash tag that selects a partition. This is part of the disk format.
pub(crate) fn tag_of(partition: PartitionId) -> u16 {
    TAGS[usize::from(partition.0)]
}

/// The number of each namespace's own stores. Clones share the values.
#[derive(Clone)]
pub struct StoreCounts(Arc<[AtomicU8]>);

impl Default for StoreCounts {
    fn default() -> StoreCounts {
        StoreCounts((0..=u16::MAX).map(|_| AtomicU8::new(0)).collect())
    }
}

impl StoreCounts {
    /// Zero if the namespace uses the root store.
    pub fn get(&self, db: Db) -> u8 {
        self.0[usize::from(db.0)].load(SeqCst)
    }

    /// Takes effect on all cores at once.
    pub fn set(&self, db: Db, count: u8) {
        self.0[usize::from(db.0)].store(count, SeqCst);
    }
}

/// Locates the stores of service commands. By default, every namespace uses the root store.
#[derive(Clone, Default)]
pub struct Layouts {
    counts: Option<StoreCounts>,
    has_coordinator: bool,
}

impl Layouts {
    /// A server's layouts. Namespaces get stores of their own only if it `has_coordinator`.
    pub fn new(counts: &StoreCounts, has_coordinator: bool) -> Layouts {
        Layouts {
            counts: Some(counts.clone()),
            has_coordinator,
        }
    }

    /// The slot of the request's store, or `None` if the request is for the coordinator.
    pub fn slot(&self, command: ServiceCommand, args: Args<'_>, db: Db) -> Option<Slot> {
        if !command.depends_on_layout() {
            return Some(command.slot(args));
        }
        // Any shard can report an invalid request.
        let name = self.name(command, &args.iter_from(1).collect::<Vec<_>>(), db);
        name.map_or_else(|_| Some(command.slot(args)), |name| Some(Slot::of(&name?)))
    }

    /// The name of the store of a request that was routed to `slot`.
    pub(crate) fn routed_name(
        &self,
        command: ServiceCommand,
        args: &[&[u8]],
        db: Db,
        slot: Slot,
    ) -> Result<Vec<u8>> {
        let may_have_changed = self.has_coordinator && command.depends_on_layout();
        let name = self
            .name(command, args, db)?
            .filter(|name| !may_have_changed || Slot::of(name) == slot);
        name.ok_or_else(|| {
            Error::new(
                "TRYAGAIN",
                "the namespace's stores have changed; the request was not executed",
            )
        })
    }

    fn name(
        &self,
        ServiceCommand { service, command }: ServiceCommand,
        args: &[&[u8]],
        db: Db,
    ) -> Result<Option<Vec<u8>>> {
        let root = || service.store_name(command, args.first().copied());
        let Some(locate) = service.locator else {
            return Ok(Some(root()));
        };
        let count = self.counts.as_ref().map_or(0, |counts| counts.get(db));
        // The first store of database 0 would be in the root store's partition anyway.
        Ok(
            match locate(
                command.name,
                args,
                Layout {
                    count,
                    can_claim: self.has_coordinator,
                    claims_by_default: db != Db(0),
                },
            )? {
                Target::Coordinator => None,
                Target::Store(index) if count > 0 => Some(own_name(service.name, db, index, count)),
                Target::Store(_) | Target::Root => Some(root()),
            },
        )
    }
}

/// This is part of the disk format.
fn own_name(service: &str, db: Db, index: u8, count: u8) -> Vec<u8> {
    let first = usize::from(PartitionId::of(Slot::of(service.as_bytes())).0);
    let partition =
        (first + (usize::from(db.0) + usize::from(index)) * PARTITION_STRIDE) % TAGS.len();
    [service, "/", &store_name(index, count, TAGS[partition])]
        .concat()
        .into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn stores_and_namespaces_get_different_partitions() {
        let partition = |db, index| PartitionId::of(Slot::of(&own_name("sm", Db(db), index, 64))).0;
        assert_eq!(
            BTreeSet::from_iter((0..256).map(|db| partition(db, 0))).len(),
            256
        );
        assert_eq!(
            BTreeSet::from_iter((0..64).map(|index| partition(u16::MAX, index))).len(),
            64
        );
    }
}
