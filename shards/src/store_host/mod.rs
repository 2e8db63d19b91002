//! A shard's versioned stores, and the way from a service's command to its store.
//!
//! Stores are outside the keyspace, so eviction, key commands, RDB files and `PSYNC` never see
//! them. A store belongs to the hash slot of its name, and is logged and snapshotted with that
//! slot's partition.

mod layouts;

pub(crate) use layouts::tag_of;
pub use layouts::{Layouts, StoreCounts};

use crate::key::{Db, PartitionId};
use crate::storage::heap::Heap;
use services::SERVICES;
use store::limits::Allocation;
use store::{Accesses, Attempt, Service, StoreId, Stores, Wait};
use wire::Args;
use wire::slot::Slot;

/// The stores, and what the engine exchanges with a handler beside the request and its reply.
pub(crate) struct StoreHost {
    pub(crate) stores: Stores,
    pub(crate) layouts: Layouts,
    pub(crate) attempt: Attempt,
    pub(crate) wait: Option<(StoreId, Wait)>,
}

impl Default for StoreHost {
    fn default() -> StoreHost {
        StoreHost {
            stores: Stores::new(SERVICES),
            layouts: Layouts::default(),
            attempt: Attempt::default(),
            wait: None,
        }
    }
}

impl StoreHost {
    /// Changes the stores, and updates the shard's memory total and its count of `changes`.
    #[inline]
    pub(crate) fn change<T>(
        &mut self,
        heap: &mut Heap,
        changes: &mut u64,
        change: impl FnOnce(&mut Stores) -> T,
    ) -> T {
        let version_before = self.stores.version();
        let bytes_before = self.stores.resident_bytes();
        let result = change(&mut self.stores);
        *changes += self.stores.version() - version_before;
        // Shares the counter for memory outside the heap, so that the memory check of a write gains
        // no term.
        heap.note_directory(bytes_before, self.stores.resident_bytes());
        result
    }
}

/// A command as its service declares it.
#[derive(Clone, Copy)]
pub struct ServiceCommand {
    pub(crate) service: &'static Service,
    pub(crate) command: &'static store::Command,
}

impl ServiceCommand {
    /// Whether its store depends on the namespace's [`Layouts`].
    pub fn depends_on_layout(self) -> bool {
        self.service.locator.is_some()
    }

    /// The slot of the request's store, unless the namespace has stores of its own.
    pub fn slot(self, args: Args<'_>) -> Slot {
        Slot::of(
            &self
                .service
                .store_name(self.command, args.iter_from(1).next()),
        )
    }

    /// The keys that the request names.
    pub fn accesses(self, args: Args<'_>) -> Accesses {
        self.command
            .accesses(&args.iter_from(1).collect::<Vec<_>>())
    }

    /// What the request needs when memory is exhausted.
    pub fn allocation(self, args: Args<'_>) -> Allocation {
        self.command
            .allocation_of(&args.iter_from(1).collect::<Vec<_>>())
    }

    /// Whether the request may block. A key or value that reads `BLOCK` gives a harmless false
    /// positive.
    pub fn may_block(self, args: Args<'_>) -> bool {
        self.command.blocks
            && args
                .iter_from(1)
                .any(|arg| arg.eq_ignore_ascii_case(b"block"))
    }

    /// Starts to read the cold leaves that the request declares. Returns whether there is nothing
    /// to wait for.
    pub(crate) fn prefetch(self, stores: &Stores, args: Args<'_>, db: Db) -> bool {
        stores.prefetch(
            self.service,
            self.command,
            db.0,
            &args.iter_from(1).collect::<Vec<_>>(),
        )
    }

    /// Whether it holds something while it is blocked, such as a place in a queue.
    pub fn needs_cancellation(self) -> bool {
        self.command.needs_cancellation()
    }

    /// Whether restricted users may not send it themselves. Their ACL then says what a front end
    /// may do for them.
    pub fn is_internal(self) -> bool {
        self.command.is_internal
    }

    /// Whether the handler checks further keys through [`Attempt::authorizer`].
    pub fn needs_authorizer(self) -> bool {
        self.command.needs_authorizer
    }

    /// Whether it may do so for this request.
    pub fn checks_keys(self, args: Args<'_>) -> bool {
        self.command.authorizes(args.iter_from(1))
    }
}

/// The partition that a store belongs to.
pub fn partition_of(id: &StoreId) -> PartitionId {
    PartitionId::of(Slot::of(&id.name))
}
