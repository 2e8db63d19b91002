//! Hosts a shard's versioned stores and runs the services' commands on them.
//!
//! Stores are outside the keyspace, so eviction, key commands, RDB files and `PSYNC` never see
//! them. A store belongs to the hash slot of its name, and is logged and snapshotted with that
//! slot's partition.

mod layouts;

use crate::command::{COMMANDS, Call, Command, Flags, find};
use crate::key::{Db, PartitionId};
use crate::partitions::RELEASED;
use crate::replay::refused;
use crate::shard::Shard;
use crate::wal::LogError;
use services::SERVICES;
use std::sync::LazyLock;
use store::{Outcome, Scope, Service, Value};
use wire::slot::Slot;
use wire::{Args, Reply};

pub(crate) use layouts::tag_of;
#[doc(hidden)]
pub use layouts::{Layouts, StoreCounts};
#[doc(hidden)]
pub use store::layout::STORES_MAX;
#[doc(hidden)]
pub use store::limits::{Allocation, Allowance, TransientBudget, TransientUsage};
pub use store::{
    Access, Accesses, Attempt, Authorizer, KeyRange, Revision, Snapshot, StoreId, Stores, Wait,
    Waiters,
};
#[doc(hidden)]
pub use store::{Erasure, Tally};

/// The stores, and what the engine exchanges with a handler beside the request and its reply.
pub(crate) struct StoreHost {
    pub(crate) stores: Stores,
    layouts: Layouts,
    attempt: Attempt,
    wait: Option<(StoreId, Wait)>,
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

/// A command as its service declares it.
#[derive(Clone, Copy)]
pub struct ServiceCommand {
    service: &'static Service,
    command: &'static store::Command,
}

impl ServiceCommand {
    /// The declaration behind a row of the command table, if it has [`Flags::SERVICE`].
    #[inline]
    pub fn of(row: &Command) -> Option<ServiceCommand> {
        if row.flags.has(Flags::SERVICE) {
            ServiceCommand::named(row.name.as_bytes())
        } else {
            None
        }
    }

    fn named(name: &[u8]) -> Option<ServiceCommand> {
        static BY_NUMBER: LazyLock<Vec<Option<ServiceCommand>>> = LazyLock::new(|| {
            let all = SERVICES.iter().flat_map(|service| {
                service
                    .commands
                    .iter()
                    .map(move |command| ServiceCommand { service, command })
            });
            COMMANDS
                .iter()
                .map(|row| {
                    all.clone()
                        .find(|declared| declared.command.name == row.name)
                })
                .collect()
        });
        BY_NUMBER[usize::from(find(name)?.0)]
    }

    /// Whether its store depends on the namespace's [`Layouts`].
    #[doc(hidden)]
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
    #[doc(hidden)]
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
    #[doc(hidden)]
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
    #[doc(hidden)]
    pub fn checks_keys(self, args: Args<'_>) -> bool {
        self.command.authorizes(args.iter_from(1))
    }
}

/// The partition that a store belongs to.
pub fn partition_of(id: &StoreId) -> PartitionId {
    PartitionId::of(Slot::of(&id.name))
}

/// The handler of every service command.
pub(crate) fn execute(shard: &mut Shard, call: &mut Call<'_, '_>) {
    let declared =
        ServiceCommand::named(call.args.get(0)).expect("only service commands have this handler");
    let args: Vec<&[u8]> = call.args.iter_from(1).collect();
    let attempt = std::mem::take(&mut shard.store_host.attempt);
    let id = shard
        .layouts()
        .routed_name(declared, &args, call.db, call.key.slot)
        .map(|name| StoreId {
            db: call.db.0,
            name: name.into(),
        });
    if shard.may_have_released()
        && declared.command.scope != Scope::Each
        && id
            .as_ref()
            .is_ok_and(|id| shard.has_released(partition_of(id)))
    {
        return call.reply.raw(RELEASED);
    }
    match shard
        .change_stores(|stores| stores.execute_on(id, declared.command, &args, call.now, &attempt))
    {
        Ok(Outcome::Reply(value)) => write_value(&value, &mut call.reply),
        Ok(Outcome::Wait(id, wait)) => {
            shard.store_host.wait = Some((id, wait));
            call.reply.null();
        }
        Err(error) => call.reply.error(&error.to_string()),
    }
}

/// Encodes a service's reply.
pub fn write_value(value: &Value, reply: &mut Reply<'_>) {
    match value {
        Value::Null => reply.null(),
        Value::Ok => reply.ok(),
        Value::Integer(number) => reply.integer(*number),
        Value::Bytes(bytes) => reply.bulk(bytes),
        Value::Array(items) => {
            reply.array(items.len());
            items.iter().for_each(|item| write_value(item, reply));
        }
        Value::Map(fields) => {
            reply.map(fields.len());
            for (name, value) in fields {
                reply.bulk(name.as_bytes());
                write_value(value, reply);
            }
        }
    }
}

impl Shard {
    /// The versioned stores.
    #[inline]
    pub fn stores(&self) -> &Stores {
        &self.store_host.stores
    }

    /// Locates the stores of service commands.
    #[doc(hidden)]
    pub fn layouts(&self) -> &Layouts {
        &self.store_host.layouts
    }

    /// Replaces [`Shard::layouts`] with the server's.
    #[doc(hidden)]
    pub fn share_layouts(&mut self, layouts: &Layouts) {
        self.store_host.layouts = layouts.clone();
    }

    /// The newest format that commands on this shard may log.
    #[doc(hidden)]
    pub fn feature_level(&self) -> store::FeatureLevel {
        self.stores().level().get()
    }

    /// Changes the stores, and updates the shard's change count and memory total.
    pub fn change_stores<T>(&mut self, change: impl FnOnce(&mut Stores) -> T) -> T {
        let stores = &mut self.store_host.stores;
        let (version, bytes) = (stores.version(), stores.resident_bytes());
        let result = change(stores);
        self.changes += stores.version() - version;
        // Shares the counter for memory outside the heap, so that the memory check of a write gains
        // no term.
        self.heap.note_directory(bytes, stores.resident_bytes());
        result
    }

    /// Sets the circumstances of the next service command. [`Shard::end_attempt`] must follow it.
    pub fn begin_attempt(&mut self, attempt: Attempt) {
        self.store_host.attempt = attempt;
    }

    /// Returns the command's request to block, in which case its reply must be discarded.
    pub fn end_attempt(&mut self) -> Option<(StoreId, Wait)> {
        self.store_host.attempt = Attempt::default();
        self.store_host.wait.take()
    }

    /// A digest of a partition's stores. O(1) per store.
    pub fn stores_digest(&self, partition: PartitionId) -> u64 {
        self.stores().digest(|id| partition_of(id) == partition)
    }

    /// Discards all stores, so that recovery can start over.
    pub fn clear_stores(&mut self) {
        self.change_stores(Stores::clear);
    }

    /// Schedules the services' resume hooks. Call it on promotion to leader.
    pub fn resume_stores(&mut self) {
        self.change_stores(Stores::resume);
    }

    /// Stops the deadlines of a partition's stores until [`Stores::end_suspension`].
    #[doc(hidden)]
    pub fn suspend_stores(&mut self, partition: PartitionId) {
        self.change_stores(|stores| stores.suspend(|id| partition_of(id) == partition));
    }

    /// Loads a [`crate::snapshot::SnapshotItem::Store`].
    ///
    /// # Errors
    /// If the chunk is invalid or its database does not exist.
    pub fn load_store(&mut self, db: Db, name: &[u8], chunk: &[u8]) -> Result<(), LogError> {
        if db.0 >= self.db_count() {
            return Err(refused(format!(
                "a versioned store is in database {}: set `databases` to its previous value",
                db.0
            )));
        }
        self.change_stores(|stores| {
            stores.load(
                &StoreId {
                    db: db.0,
                    name: name.into(),
                },
                chunk,
            )
        })
        .map_err(|error| refused(error.to_string()))
    }

    pub(crate) fn replay_store(
        &mut self,
        db: Db,
        name: &[u8],
        effects: &[u8],
    ) -> Result<(), LogError> {
        let id = StoreId {
            db: db.0,
            name: name.into(),
        };
        self.change_stores(|stores| stores.replay(&id, effects))
            .map_err(|error| refused(error.to_string()))
    }
}
