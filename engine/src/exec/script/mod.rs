//! Runs scripts within transactions.
//!
//! A script's commands run on its transaction's shards (see [`crate::txn::multi`]). They are logged
//! and propagated as one atomic group, so recovery and replicas never rerun the script.

mod host;
mod queries;

use crate::commands::REDIS_VERSION;
use crate::exec::admission::{Admission, Source};
use crate::exec::context::WorkerContext;
use crate::exec::monitor::Monitors;
use crate::mesh::channels::Mesh;
use crate::mesh::scatter_gather::{CoreQuery, CoreResponse};
use crate::pubsub::Publication;
use crate::scripting::host::is_function;
use crate::scripting::reads::ScriptReads;
use crate::scripting::vm::{Vm, declared_flags};
use crate::shared_state::SharedState;
use crate::txn::Transactions;
use crate::txn::multi::outcome::ShardSet;
use crate::txn::multi::{Progress, Undo};
use base::request::{DbKey, Request};
use base::slot_map::CoreId;
pub(crate) use host::run;
use netio::Kernel;
use rustix::time::{ClockId, clock_gettime};
use scripts::{Digest, Runtime};
use shards::Db;
use shards::command::change_rules::Observed;
use shards::share::Tenant;
use std::time::Duration;
use telemetry::custom::CustomSample;

/// The state that a running script borrows between its calls to [`Server`].
pub(crate) struct Context<'a, K: Kernel> {
    pub(crate) worker: WorkerContext<'a, K>,
    pub(crate) scripts: &'a mut LocalScripts,
    pub(crate) monitors: &'a mut Monitors,
    pub(crate) txn: &'a mut Transactions,
    pub(crate) mesh: &'a mut Mesh<K::Waker>,
}

/// The steps of `redis.call` that need the whole event loop. They are synchronous, because the
/// script continues with their result.
pub(crate) trait Server {
    type Kernel: Kernel;

    fn context(&mut self) -> Context<'_, Self::Kernel>;
    /// Applies the rules of the node and the caller.
    fn admit_call(&mut self, source: Source<'_>, request: &Request) -> Admission;
    /// Calls the handler of an engine command.
    fn run_handler(&mut self, request: &Request, out: &mut Vec<u8>);
    /// Sends a query to a core. Its response goes to [`LocalScripts::on_response`].
    fn send_script_query(&mut self, to: CoreId, query: Box<CoreQuery>);
}

/// An empty Lua runtime for a core.
pub(crate) fn new_runtime(shared: &SharedState, core: CoreId) -> Runtime {
    let settings = scripts::Settings {
        version: REDIS_VERSION.to_owned(),
        cpu_clock,
        ..scripts::Settings::default()
    };
    Runtime::new(&settings, shared.key_seed ^ u64::from(core.0))
}

/// Unlike the wall clock, it does not fail a script because the machine is busy.
fn cpu_clock() -> Duration {
    Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).expect("CPU time is not negative")
}

/// One core's scripts.
#[derive(Default)]
pub(crate) struct LocalScripts {
    /// Created on first use, and taken out while a script runs.
    vm: Option<Box<Vm>>,
    /// A buffer reused for each command of a script.
    request: Option<Request>,
    /// The last script's error was already counted for the command that raised it.
    error_is_counted: bool,
    /// `DEBUG SET-DISABLE-DENY-SCRIPTS`: scripts may call `DEBUG`.
    may_debug: bool,
    /// The latest [`ScriptScope::time_us`].
    last_time_us: u64,
    pub(crate) query: ScriptQuery,
}

/// A server-wide query, such as `INFO`, made by a script. Such a script has all shards, so there is
/// at most one.
#[derive(Default)]
pub(crate) enum ScriptQuery {
    #[default]
    None,
    /// A handler needs the responses to this query, and must be called again with them.
    Wanted(Box<CoreQuery>),
    /// The responses so far.
    Sent(Vec<CoreResponse>),
}

impl LocalScripts {
    pub(crate) fn vm(&mut self, shared: &SharedState, core: CoreId) -> &mut Vm {
        self.vm
            .get_or_insert_with(|| Box::new(Vm::new(new_runtime(shared, core))))
    }

    /// The declared flags of a request's script; the defaults if it does not exist.
    pub(crate) fn flags(
        &mut self,
        shared: &SharedState,
        core: CoreId,
        request: &Request,
    ) -> scripts::Flags {
        let vm = if is_function(request) {
            Some(self.vm(shared, core))
        } else {
            self.vm.as_deref_mut()
        };
        declared_flags(vm, &shared.scripts, request)
    }

    /// `SCRIPT LOAD`: compiles and caches a script, at the tenant's expense. The error is a reply
    /// without its `-`.
    pub(crate) fn load(
        &mut self,
        shared: &SharedState,
        core: CoreId,
        tenant: Option<Tenant>,
        text: &[u8],
    ) -> Result<Digest, String> {
        let permit = shared
            .scripts
            .permit(&shared.shares.script_bytes, tenant, text)?;
        self.vm(shared, core).load(&shared.scripts, text, permit)
    }

    /// Collects one core's response to a script's query.
    pub(crate) fn on_response(&mut self, response: CoreResponse) {
        let ScriptQuery::Sent(responses) = &mut self.query else {
            unreachable!("the script waits for every response")
        };
        responses.push(response);
    }

    pub(crate) fn allow_debug(&mut self, allowed: bool) {
        self.may_debug = allowed;
    }

    /// Whether scripts may call `DEBUG`.
    pub(crate) fn may_debug(&self) -> bool {
        self.may_debug
    }

    /// Whether the last script's error is already in the error statistics. Resets the flag.
    pub(crate) fn take_error_counted(&mut self) -> bool {
        std::mem::take(&mut self.error_is_counted)
    }

    /// Memory used by this core's Lua VM.
    pub(crate) fn vm_bytes(&self) -> u64 {
        self.vm
            .as_ref()
            .map_or(0, |vm| vm.runtime.memory_used_bytes()) as u64
    }
}

/// The state of a running script.
#[derive(Debug, Default)]
pub(crate) struct ScriptScope {
    /// The running script's selected database.
    db: Option<Db>,
    /// The script's declared flags.
    flags: scripts::Flags,
    /// The last command error, which has already been counted.
    error: Vec<u8>,
    /// The script has written, and can no longer be killed.
    pub(crate) has_written: bool,
    /// What the script has read, which limits its writes to linked namespaces.
    observed: Observed,
    /// A kill was requested.
    pub(crate) is_killed: bool,
    /// Set if the script was aborted because it needs these shards besides its own.
    pub(crate) needed: Option<ShardSet>,
    /// The keys that a read-through sink must load before that rerun.
    pub(crate) unknown_keys: Vec<DbKey>,
    /// The owner of the first key that a script accessed.
    pub(crate) first_owner: Option<CoreId>,
    /// Present while the script may turn out to need another shard or a load.
    pub(crate) undo: Option<Undo>,
    /// The keys read so far, if the client tracks them.
    pub(crate) reads: Option<ScriptReads>,
    /// Messages to publish when the transaction ends.
    pub(crate) publications: Vec<Publication>,
    /// Custom metrics to record then, so that a rerun does not count twice.
    pub(crate) metrics: Vec<CustomSample>,
    /// The reply to `TIME`, which is the same throughout the transaction.
    time_us: Option<u64>,
}

impl ScriptScope {
    /// What it takes to revert and rerun a script that needs more shards.
    pub(crate) fn into_rollback(self) -> (Undo, ShardSet) {
        let undo = self
            .undo
            .expect("a transaction without an undo log never restarts");
        (undo, self.needed.expect("the script has asked for shards"))
    }
}

impl Progress {
    /// The request whose script is suspended.
    pub(crate) fn running(&self) -> Option<&Request> {
        self.run
            .as_ref()
            .and_then(|_| self.transaction.requests.get(self.replies.count()))
    }
}
