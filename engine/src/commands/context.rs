//! What a command handler may see and do.
//!
//! Handlers get read access to the server's state, their own connection, and the operations listed
//! here. They cannot reach the shard, other connections or a subsystem's state, so this file is the
//! complete interface between commands and the engine.

use super::GatherCallback;
use crate::exec::admission::{Admission, Source};
use crate::exec::commit_queue::CommitWaiter;
use crate::exec::engine_commands::{HelperWork, OnGathered};
use crate::mesh::scatter_gather::CoreQuery;
use crate::migration::Plan;
use crate::net::admission::AdmissionError;
use crate::net::connection::{Connection, Modes, Stalls};
use crate::psync::primary::{FailoverOptions, Handshake, SyncRequest};
use crate::psync::replica::ReplicaControl;
use crate::psync::replica::state::Requester;
use crate::pubsub::tracking::TrackingOptions;
use crate::pubsub::{ChannelKind, Publication};
use crate::runtime::core::{Core, context};
use crate::shared_state::SharedState;
use crate::txn::multi::session::RunningExec;
use crate::watches::Watched;
use auth::{Caller, Users};
use base::coordinator::Responder;
use base::request::{DbKey, ReplyHandle, Request};
use base::slot_map::{CoreId, SlotMap};
use config::settings::{Origin, Settings};
use netio::{ConnId, Kernel, MonotonicNs, Now};
use persistence::snapshot::AfterSave;
use persistence::wal::buffer::WalBuffer;
use scripts::{Digest, Library};
use shards::Db;
use shards::cold::compression::Estimation;
use shards::share::{Refusal, Tenant};
use shards::wal::Lsn;
use std::sync::Arc;
use wire::{Args, Reply};

/// The context of one engine command: the calling connection on its core.
pub(crate) struct CommandContext<'a, K: Kernel> {
    core: &'a mut Core<K>,
    conn: ConnId,
}

/// Exposes the methods of the same names that [`Core`] has, or its part at the path in brackets, or
/// the context that a `with_` method lends. With `conn`, the calling connection is passed as their
/// first argument.
macro_rules! forward {
    ($target:tt $($conn:ident)? {}) => {};
    (
        $target:tt $($conn:ident)? {
            fn $name:ident(&self $(, $arg:ident: $ty:ty)* $(,)?) $(-> $result:ty)?;
            $($rest:tt)*
        }
    ) => {
        pub(crate) fn $name(&self $(, $arg: $ty)*) $(-> $result)? {
            forward!(@call self $target $name($(self.$conn,)? $($arg),*))
        }
        forward!($target $($conn)? { $($rest)* });
    };
    (
        $target:tt $($conn:ident)? {
            fn $name:ident(&mut self $(, $arg:ident: $ty:ty)* $(,)?) $(-> $result:ty)?;
            $($rest:tt)*
        }
    ) => {
        pub(crate) fn $name(&mut self $(, $arg: $ty)*) $(-> $result)? {
            forward!(@call self $target $name($(self.$conn,)? $($arg),*))
        }
        forward!($target $($conn)? { $($rest)* });
    };
    (@call $self:ident [$($part:tt)*] $name:ident $args:tt) => { $self.core$($part)*.$name $args };
    (@call $self:ident $with:ident $name:ident $args:tt) => {
        $self.core.$with(|feature| feature.$name $args)
    };
}

impl<'a, K: Kernel> CommandContext<'a, K> {
    pub(crate) fn new(core: &'a mut Core<K>, conn: ConnId) -> CommandContext<'a, K> {
        CommandContext { core, conn }
    }

    /// The calling connection's ID. During a call from a script it names no connection.
    pub(super) fn conn_id(&self) -> ConnId {
        self.conn
    }

    /// The core that runs the command.
    pub(super) fn core_id(&self) -> CoreId {
        self.core.id
    }

    pub(super) fn slot_map(&self) -> SlotMap {
        self.core.placement
    }

    pub(super) fn settings(&self) -> &Arc<Settings> {
        &self.core.executor.settings
    }

    pub(super) fn shared(&self) -> &Arc<SharedState> {
        &self.core.shared
    }

    pub(super) fn users(&self) -> &Arc<Users> {
        self.core.auth.users()
    }

    pub(super) fn wal(&self) -> &WalBuffer {
        &self.core.executor.journal
    }

    pub(super) fn kernel(&self) -> &K {
        &self.core.kernel
    }

    /// The time of this event-loop iteration.
    pub(super) fn now(&self) -> Now {
        self.core.now
    }

    /// When this core started.
    pub(super) fn started(&self) -> MonotonicNs {
        self.core.started
    }

    /// 64 random bits.
    pub(super) fn entropy(&mut self) -> u64 {
        self.core.kernel.entropy()
    }

    /// False while another core has this core's shard for a transaction.
    pub(super) fn has_shard(&self) -> bool {
        !self.core.transfer.is_transferred()
    }

    /// This core's shard, for taking a sample.
    pub(super) fn shard(&self) -> Option<&shards::Shard> {
        self.core
            .transfer
            .is_available()
            .then_some(&self.core.executor.shard)
    }

    /// See [`shards::Shard::sample_compression`].
    pub(super) fn sample_compression(&mut self, db: Db) -> Option<Estimation> {
        let is_available = self.core.transfer.is_available();
        is_available.then(|| self.core.executor.shard.sample_compression(db))
    }

    /// The port that all cores share.
    pub(super) fn main_port(&self) -> Option<u16> {
        self.core.listeners.main_port(&self.core.kernel)
    }

    /// Stops running the caller's requests until `reason` is cleared.
    pub(super) fn stall(&mut self, reason: Stalls) {
        self.core.clients.stall(self.conn, reason);
    }

    /// Charges one request to the rate limit of `db`. Returns false if it is used up.
    pub(super) fn take_rate_token(&mut self, db: Db) -> bool {
        self.core
            .executor
            .quotas
            .take_one(db, self.core.now.monotonic)
    }

    /// Whether writes that need memory are refused in a namespace or, given `None`, in the whole
    /// server.
    pub(super) fn is_memory_full(&self, scope: Option<Db>) -> bool {
        self.core.executor.is_memory_full(&self.core.shared, scope)
    }

    /// The namespaces that refuse writes at their memory quota.
    pub(super) fn full_namespaces(&self) -> impl Iterator<Item = Db> {
        let limited = self
            .settings()
            .namespaces
            .iter()
            .filter(|namespace| namespace.bytes_max > 0);
        limited
            .map(|namespace| namespace.db)
            .filter(|db| self.is_memory_full(Some(*db)))
    }

    /// Adds the request of another process to this core's slow log.
    pub(super) fn log_slow(&mut self, entry: telemetry::slowlog::SlowRequest) {
        self.core.executor.slowlog.insert(entry);
    }

    /// Turns on per-stage timing of requests on this core.
    pub(super) fn time_requests(&mut self) {
        self.core.executor.times_requests = true;
    }

    /// The LSN that must commit before all earlier writes of this core may be revealed; zero if
    /// they may now.
    pub(super) fn take_uncommitted_lsn(&mut self) -> Lsn {
        self.core.executor.depend_on_all();
        self.core.executor.take_depends()
    }

    /// Puts the caller's earlier requests before whatever it publishes next. Returns `false` if the
    /// message must also wait for their commit.
    pub(super) fn order_earlier_requests(&mut self) -> bool {
        self.core.mesh.order_requests();
        self.core.may_publish_early(self.conn)
    }

    /// Whether a publisher should wait for the next event-loop iteration.
    pub(super) fn is_delivery_budget_spent(&self) -> bool {
        self.core.pubsub.is_delivery_budget_spent()
    }

    /// Stalls the caller while a core with subscribers to this channel is congested with pushes.
    pub(super) fn stall_for_subscribers(&mut self, is_shard: bool, channel: &[u8]) {
        let Core {
            id,
            mesh,
            shared,
            executor,
            clients,
            ..
        } = self.core;
        if !mesh.any_congested() {
            return;
        }
        let congested = shared
            .interest
            .remote_cores(*id, &executor.shard, is_shard, channel)
            .chain([*id])
            .find(|core| mesh.has_push_backlog(*core));
        if let Some(core) = congested {
            clients.stall_for_core(self.conn, core);
        }
    }

    pub(super) fn start_monitoring(&mut self) {
        self.core
            .monitors
            .add(self.conn, self.core.id, &self.core.shared);
    }

    pub(super) fn stop_monitoring(&mut self) {
        self.core
            .monitors
            .remove(self.conn, self.core.id, &self.core.shared);
        if let Some(conn) = self.connection() {
            conn.modes.set(Modes::MONITOR, false);
        }
    }

    /// What the caller has announced with `REPLCONF`.
    pub(super) fn handshake(&self) -> Handshake {
        self.core.replication.handshake(self.conn)
    }

    pub(super) fn set_handshake(&mut self, handshake: Handshake) {
        self.core.replication.set_handshake(self.conn, handshake);
    }

    /// Stops the link to the primary, and then makes this server a primary. `requester` gets the
    /// reply handle.
    pub(super) fn promote(&mut self, requester: impl FnOnce(ReplyHandle) -> Requester) {
        let Some(conn) = self.connection() else {
            return;
        };
        let handle = ReplyHandle {
            conn: conn.id,
            sequence: conn.reserve_reply(),
        };
        self.stall(Stalls::JOINT);
        let release = ReplicaControl::release(&self.core.shared);
        self.core.promotions.add(requester(handle), release);
    }

    pub(super) fn publish_to_replicas(&mut self, is_sharded: bool, channel: &[u8], message: &[u8]) {
        self.core.replication.publish(is_sharded, channel, message);
    }

    pub(super) fn has_remote_subscribers(&self, is_shard: bool, channel: &[u8]) -> bool {
        self.core
            .shared
            .interest
            .remote_cores(self.core.id, &self.core.executor.shard, is_shard, channel)
            .next()
            .is_some()
    }

    /// Compiles the script or finds the function that `request` runs, and returns its flags.
    pub(super) fn check_script(&mut self, request: &Request) -> Result<scripts::Flags, String> {
        let Core {
            scripts,
            shared,
            id,
            ..
        } = self.core;
        scripts.vm(shared, *id).check(&shared.scripts, request)
    }

    /// Shows the function libraries with their code.
    pub(super) fn with_libraries(&mut self, show: impl FnOnce(&[(&[u8], &Library)])) {
        let Core {
            scripts,
            shared,
            id,
            ..
        } = self.core;
        show(&scripts.vm(shared, *id).libraries(&shared.scripts));
    }

    /// Moves the caller to `db`. Returns false if that namespace has its maximum of connections.
    pub(super) fn enter_namespace(&mut self, db: Db) -> bool {
        self.core
            .clients
            .get_mut(self.conn)
            .is_some_and(|conn| conn.enter_namespace(&mut self.core.executor.quotas, db))
    }

    pub(super) fn leave_namespace(&mut self) {
        if let Some(conn) = self.core.clients.get_mut(self.conn) {
            conn.leave_namespace(&mut self.core.executor.quotas);
        }
    }

    pub(super) fn migrate(&mut self, plan: Plan, keys: Vec<DbKey>, reply: &mut Reply<'_>) {
        self.core.run_migration_step(
            self.conn,
            self.core.migrations.first_step(plan, keys),
            reply,
        );
    }

    /// Records the time and the result of a command that ran on every shard.
    pub(super) fn report_gathered(&mut self, request: &Request, ns: u64, has_failed: bool) {
        context!(self.core).report_gathered(&self.core.clients, self.conn, request, ns, has_failed);
    }

    /// Sends `query` to every core; `then` builds the reply. The connection runs nothing else
    /// meanwhile.
    pub(super) fn scatter(&mut self, query: CoreQuery, then: GatherCallback<K>) {
        let cores: Vec<CoreId> = self.slot_map().cores().collect();
        self.scatter_to(&cores, query, then);
    }

    /// [`CommandContext::scatter`] for the cores that the client's port stands for, so that a
    /// cluster tool that asks every node counts everything once.
    pub(super) fn scatter_in_node(&mut self, query: CoreQuery, then: GatherCallback<K>) {
        match self.node() {
            Some(core) => self.scatter_to(&[core], query, then),
            None => self.scatter(query, then),
        }
    }

    /// [`CommandContext::scatter`] for some cores.
    pub(super) fn scatter_to(
        &mut self,
        cores: &[CoreId],
        query: CoreQuery,
        then: GatherCallback<K>,
    ) {
        self.core
            .scatter_to(self.conn, cores, query, in_context(then));
    }

    pub(super) fn may_offload(&self) -> bool {
        self.core.may_offload(self.conn)
    }

    /// Runs `work` on a helper thread; `then` gets its reply as the only response.
    pub(super) fn offload(&mut self, work: HelperWork, then: GatherCallback<K>) {
        self.core.offload(self.conn, work, in_context(then));
    }

    // Operations on behalf of the calling connection.
    forward!([] conn {
        fn wait_for_timeout(&mut self, until: MonotonicNs, reply: Vec<u8>);
        fn wait_for_members(&mut self, target: crate::replica_set::WaitTarget, until: MonotonicNs);
        fn load_script(&mut self, text: &[u8]) -> Result<Digest, String>;
        fn set_primary(&mut self, origin: Origin);
        fn connection(&mut self) -> Option<&mut Connection>;
        fn begin_cross_shard(&mut self, request: Request);
        fn exec(&mut self, request: &Request, out: &mut Vec<u8>);
        fn begin_transaction(&mut self, under_way: RunningExec, out: &mut Vec<u8>);
        fn forget_multi(&mut self);
        fn note_watched(&mut self, watched: Vec<Watched>);
    });
    forward!([.sessions()] conn {
        fn log_in(
            &mut self,
            request: &Request,
            name: Option<&[u8]>,
            argument: &[u8],
        ) -> Option<Result<(), String>>;
        fn forget_caller(&mut self);
        fn count_deferred(&mut self, request: &Request, ns: u64, has_failed: bool);
        fn denial(&mut self, command: u16, args: Args<'_>) -> Option<Vec<u8>>;
        fn caller(&mut self) -> Option<Arc<Caller>>;
        fn admit_connection(&mut self) -> Result<(), AdmissionError>;
        fn charge_connection(&mut self) -> Result<(), Refusal>;
        fn tenant_of(&mut self) -> Option<Tenant>;
        fn client_line(&mut self) -> Option<String>;
        fn node_address(&mut self, core: CoreId) -> (String, u16);
        fn audit_event(&mut self, what: Vec<String>, reply: &[u8]);
    });
    forward!(with_pubsub conn {
        fn subscribe(&mut self, space: ChannelKind, name: &[u8]) -> usize;
        fn unsubscribe(&mut self, space: ChannelKind, name: &[u8]) -> usize;
        fn unsubscribe_all(&mut self);
        fn start_tracking(&mut self, caching: TrackingOptions);
        fn stop_tracking(&mut self);
    });
    forward!(with_psync conn {
        fn admit_replica(&mut self, introduction: Handshake);
        fn on_replica_ack(&mut self, offset: u64);
    });
    forward!([.commands] conn {
        fn set_gather_timeout(&mut self, until: MonotonicNs, reply: Vec<u8>);
        fn delegate(&mut self, waker: K::Waker, start: impl FnOnce(Responder) -> Box<dyn Send>);
        fn gather_of(&self) -> Option<ReplyHandle>;
    });

    // Operations on this core.
    forward!(with_pubsub {
        fn publish(&mut self, publication: Publication, handle: Option<ReplyHandle>) -> u64;
    });
    forward!(with_psync {
        fn wait_for_replicas(&mut self, handle: ReplyHandle, replicas: u64);
        fn locate_stream_end(&mut self, handle: ReplyHandle);
        fn request_sync(&mut self, request: SyncRequest);
        fn begin_failover(&mut self, options: FailoverOptions);
        fn abort_failover(&mut self);
    });
    forward!([.sessions()] {
        fn is_token(&mut self, argument: &[u8]) -> bool;
        fn protected_mode_rejects_origin(&mut self, origin: &str) -> bool;
    });
    forward!([] {
        fn after_commit(&mut self, until: Lsn, waiter: CommitWaiter);
        fn now_ms(&self) -> u64;
        fn begin_stop(&mut self);
        fn save_and_stop(&mut self, handle: ReplyHandle, after: AfterSave);
        fn is_loading(&self) -> bool;
        fn refresh_users(&mut self);
        fn knows_users(&self) -> bool;
        fn wait_for_snapshot(&mut self, handle: ReplyHandle, number: u64);
        fn flush_monitor_feed(&mut self);
        fn admit(&mut self, source: Source<'_>, request: &Request) -> Admission;
        fn watch_local_keys(&mut self, keys: &[DbKey]) -> Vec<Watched>;
        fn send_unwatch(&mut self, watched: Vec<Watched>);
    });
}

fn in_context<K: Kernel>(then: GatherCallback<K>) -> OnGathered<K> {
    Box::new(|core, conn, responses, reply| {
        then(&mut CommandContext::new(core, conn), responses, reply)
    })
}
