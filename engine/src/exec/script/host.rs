//! Runs a time slice of a script, and executes the commands that it calls.

use super::{Context, ScriptScope, Server, new_runtime};
use crate::commands::{debug_in_script, write_time};
use crate::exec::admission::shard::{Demand, MAY_ALLOCATE, NEEDS_ADMISSION};
use crate::exec::admission::{Admission, Source};
use crate::exec::audit::record_script_call;
use crate::exec::context::WorkerContext;
use crate::pubsub::Publication;
use crate::scripting::host::log;
use crate::scripting::vm::{Named, Vm};
use crate::txn::multi::outcome::ShardSet;
use crate::txn::multi::{Pause, Progress, counters, visible_shards};
use crate::txn::runner::Runner;
use crate::txn::shard_transfer::{CoreShard, DemandOf};
use auth::Caller;
use auth::audit::is_audited_command;
use base::request::{DbKey, Request};
use base::slot_map::CoreId;
use netio::{Kernel, Now, WallMs};
use scripts::{Answer, Call, Host, Level, MetricKind, Pulse, Step};
use shards::command::change_rules::Observed;
use shards::command::properties::{Action, Attribute, properties_of};
use shards::command::{COMMANDS_BY_NUMBER, Flags, Handler, Resolved, Spread, keys_of, resolve};
use shards::wal::Lsn;
use shards::{Db, Shard, Slot};
use telemetry::custom::CustomSample;
use wire::{Args, Proto, Reply};

/// How long a script runs before yielding to the event loop.
const SLICE_NS: u64 = 5_000_000;

/// The time slice in VM hook calls, in case the clock does not advance.
const SLICE_PULSES: u32 = 100;

/// How long a script's slow instructions or commands may put off its next VM hook call.
const OVERDUE_NS: u64 = 50_000_000;

/// The largest request buffer kept between a script's commands.
const REQUEST_BYTES_RETAINED: usize = 64 * 1024;

/// Not `TRYAGAIN`, after which clients repeat the script, and with it the earlier writes.
const CANNOT_LOAD: &[u8] = b"-ERR the key is not in memory, and this script cannot be rolled back \
    to wait for its row; declare the key, and do not use it after a flush\r\n";

const KILLED_BY_SHUTDOWN: &[u8] = b"-ERR Script killed because the server is shutting down\r\n";

/// Starts or resumes a request's script.
pub(crate) fn run(server: &mut impl Server, progress: &mut Progress, request: &Request) -> Pause {
    let Context {
        worker, scripts, ..
    } = server.context();
    let mut vm = scripts
        .vm
        .take()
        .unwrap_or_else(|| Box::new(Vm::new(new_runtime(worker.shared, worker.id))));
    let pause = run_slice(server, &mut vm, progress, request);
    server.context().scripts.vm = Some(vm);
    pause
}

fn run_slice(
    server: &mut impl Server,
    vm: &mut Vm,
    progress: &mut Progress,
    request: &Request,
) -> Pause {
    let args = request.args();
    let command = COMMANDS_BY_NUMBER[usize::from(request.command)];
    let Progress {
        transaction,
        replies,
        now,
        until,
        transferred_shards,
        scope,
        run,
        ..
    } = progress;
    scope.db.get_or_insert(request.db);
    let run = run.take();
    let scope_flags = scope.flags;
    let mut host = ScriptHost {
        server,
        caller: transaction.caller.as_deref(),
        transferred_shards,
        node: transaction.node,
        scope,
        now: *now,
        until,
        proto_is_3: request.proto == Proto::Resp3,
        is_read_only: command.flags.has(Flags::READONLY) || scope_flags.no_writes,
        begun_ns: 0,
        pulses: 0,
    };
    host.begun_ns = host.stamp_ns();
    // The script writes its reply only when it ends.
    let reply = replies.begin();
    let reply_from = reply.len();
    let step = match run {
        Some(run) => run.resume(&mut host, reply),
        None => match vm.resolve(&host.worker().shared.scripts, request) {
            Ok((named, count)) => {
                let arguments: Vec<&[u8]> = args.iter_from(3).collect();
                let (keys, args) = arguments.split_at(count);
                let call = Call {
                    keys,
                    args,
                    resp3: host.proto_is_3,
                };
                match named {
                    Named::Script(script) => {
                        host.declare(script.flags());
                        vm.runtime.run(&script, call, &mut host, reply)
                    }
                    Named::Function(function) => {
                        host.declare(function.flags());
                        vm.runtime.call(&function, call, &mut host, reply)
                    }
                }
            }
            Err(why) => {
                Reply::new(reply, request.proto).error(&why);
                Step::Done
            }
        },
    };
    // The runtime takes every kill for `SCRIPT KILL`.
    if host.scope.is_killed
        && host.worker().shared.is_shutting_down()
        && reply[reply_from..].starts_with(b"-")
    {
        reply.truncate(reply_from);
        reply.extend_from_slice(KILLED_BY_SHUTDOWN);
    }
    let ns = host.stamp_ns().saturating_sub(host.begun_ns);
    replies.script_ns += ns;
    if scope.needed.is_some() {
        return Pause::NeedsOtherShard;
    }
    if let Step::Suspended(run) = step {
        progress.run = Some(run);
        return Pause::Suspended;
    }
    // Reset the per-script state for the transaction's next script.
    let ScriptScope {
        db,
        is_killed,
        has_written,
        observed,
        flags,
        error,
        ..
    } = &mut progress.scope;
    *db = None;
    *is_killed = false;
    *has_written = false;
    *observed = Observed::Nothing;
    *flags = scripts::Flags::default();
    let error = std::mem::take(error);
    replies.error_is_counted =
        !error.is_empty() && replies.bytes()[reply_from..].starts_with(error.trim_ascii_end());
    server.context().scripts.error_is_counted = replies.error_is_counted;
    replies.end();
    Pause::Done
}

/// The host for one time slice of a script.
pub(super) struct ScriptHost<'a, S> {
    pub(super) server: &'a mut S,
    /// The user for ACL checks; `None` if unrestricted.
    caller: Option<&'a Caller>,
    /// The transferred shards; empty when running directly on the local shard.
    pub(super) transferred_shards: &'a mut [CoreShard],
    /// See [`crate::txn::multi::Transaction::node`].
    node: Option<CoreId>,
    pub(super) scope: &'a mut ScriptScope,
    pub(super) now: u64,
    until: &'a mut Lsn,
    proto_is_3: bool,
    is_read_only: bool,
    begun_ns: u64,
    pulses: u32,
}

impl<S: Server> Host for ScriptHost<'_, S> {
    fn call(&mut self, arguments: &[&[u8]], resp3: bool, reply: &mut Vec<u8>) -> Answer {
        let proto = if resp3 { Proto::Resp3 } else { Proto::Resp2 };
        let db = self.scope.db.expect("a script is running");
        let mut request = self
            .server
            .context()
            .scripts
            .request
            .take()
            .unwrap_or_else(|| Request::of(0, db, proto, std::iter::empty()));
        request.fill(arguments);
        request.db = db;
        request.proto = proto;
        let from = reply.len();
        let admitted = self.admit(&mut request);
        let command = match admitted.is_err().then(|| resolve(request.args())) {
            Some(Resolved::WrongArity { command }) => command,
            _ => request.command,
        };
        let before = counters(&self.worker().executor.metrics, command);
        let answer = match admitted {
            Ok(()) => match self.run(&request, reply) {
                Answer::Done if self.server.context().monitors.is_active() => {
                    self.monitor(&request)
                }
                answer => answer,
            },
            Err(error) => {
                reply.extend_from_slice(&error);
                let metrics = &mut self.worker().executor.metrics;
                metrics.count_error(&reply[from..]);
                if let Resolved::Command(command) | Resolved::WrongArity { command } =
                    resolve(request.args())
                {
                    metrics.commands[usize::from(command)].rejected += 1;
                }
                self.scope.error = error;
                Answer::Done
            }
        };
        if let Some(undo) = &mut self.scope.undo {
            undo.note_counted(
                &self.server.context().worker.executor.metrics,
                command,
                before,
                &reply[from..],
            );
        }
        // A script that must be rerun is audited during the rerun.
        let Context {
            worker, scripts, ..
        } = self.server.context();
        if worker.shared.audit.is_on()
            && matches!(answer, Answer::Done)
            && is_audited_command(request.command)
        {
            record_script_call(
                worker.shared,
                worker.now.wall.0,
                self.caller,
                &request,
                &reply[from..],
            );
        }
        scripts.request =
            Some(request).filter(|request| request.bytes.capacity() <= REQUEST_BYTES_RETAINED);
        answer
    }

    fn permits(&mut self, arguments: &[&[u8]]) -> Option<bool> {
        let db = self.scope.db.expect("a script is running");
        let request = Request::of(0, db, Proto::Resp2, arguments.iter().copied());
        let Resolved::Command(command) = resolve(request.args()) else {
            return None;
        };
        let settings = &self.server.context().worker.executor.settings;
        let resolve_db = |argument: &[u8]| settings.resolve_db(argument);
        Some(self.caller.is_none_or(|caller| {
            caller
                .user
                .rights
                .check(command, request.args(), db, &resolve_db)
                .is_ok()
        }))
    }

    fn log(&mut self, level: Level, text: &[u8]) {
        log(level, text);
    }

    fn report_metric(&mut self, library: &str, kind: MetricKind, name: String, value: f64) {
        self.scope.metrics.push(CustomSample {
            library: library.to_owned(),
            is_counter: kind == MetricKind::Counter,
            name,
            value,
        });
    }

    fn has_wrong_arity(&mut self, arguments: &[&[u8]]) -> bool {
        matches!(
            resolve(Request::of(0, Db(0), Proto::Resp2, arguments.iter().copied()).args()),
            Resolved::WrongArity { .. }
        )
    }

    fn clock_seconds(&mut self) -> f64 {
        self.stamp_ns() as f64 / 1e9
    }

    fn is_overdue(&mut self) -> bool {
        self.stamp_ns().saturating_sub(self.begun_ns) > OVERDUE_NS
    }

    fn pulse(&mut self) -> Pulse {
        if self.scope.is_killed || self.scope.needed.is_some() {
            return Pulse::Kill;
        }
        self.pulses += 1;
        let is_slice_over =
            self.stamp_ns().saturating_sub(self.begun_ns) > SLICE_NS || self.pulses > SLICE_PULSES;
        if !is_slice_over {
            return Pulse::Go;
        }
        let id = self.worker().id;
        if self.has_shard(id) {
            return Pulse::Suspend;
        }
        // Without this core's shard, other scripts would run in the same VM meanwhile.
        self.scope.needed = Some(ShardSet::Cores(vec![id]));
        Pulse::Kill
    }
}

impl<S: Server> ScriptHost<'_, S> {
    #[inline]
    fn worker(&mut self) -> WorkerContext<'_, S::Kernel> {
        self.server.context().worker
    }

    fn stamp_ns(&mut self) -> u64 {
        self.worker().kernel.stamp_ns()
    }

    /// Applies the flags of the script that is starting.
    fn declare(&mut self, flags: scripts::Flags) {
        self.scope.flags = flags;
        self.is_read_only |= flags.no_writes;
    }

    /// Resolves the command, and returns the error reply if the script may not run it.
    fn admit(&mut self, request: &mut Request) -> Result<(), Vec<u8>> {
        match resolve(request.args()) {
            Resolved::Command(number) => request.command = number,
            Resolved::WrongArity { .. } => {
                return Err(
                    b"-ERR Wrong number of args calling Redis command from script\r\n".to_vec(),
                );
            }
            _ => return Err(b"-ERR Unknown Redis command called from script\r\n".to_vec()),
        }
        let source = Source::Script {
            caller: self.caller,
            is_read_only: self.is_read_only,
            has_written: self.scope.has_written,
            observed: self.scope.observed,
        };
        if let Admission::Reject(error) = self.server.admit_call(source, request) {
            Err(error)
        } else {
            Ok(())
        }
    }

    fn run(&mut self, request: &Request, reply: &mut Vec<u8>) -> Answer {
        let command = COMMANDS_BY_NUMBER[usize::from(request.command)];
        let from = reply.len();
        if !matches!(command.handler, Handler::Shard(_)) {
            let answer = self.run_engine_command(request, reply);
            if answer != Answer::Done {
                return answer;
            }
            let metrics = &mut self.worker().executor.metrics;
            metrics.count_run(request.command, 0, false);
            metrics.count_failure(request.command, &reply[from..]);
            if reply.get(from) == Some(&b'-') {
                self.scope.error = reply[from..].to_vec();
            }
            return Answer::Done;
        }
        if self.scope.undo.is_some()
            && let Some(missing) = self.missing_shards(request)
        {
            return self.restart(missing);
        }
        let Context {
            worker, txn, mesh, ..
        } = self.server.context();
        if let Some(undo) = &mut self.scope.undo
            && !undo.prepare(
                &mut worker.executor.shard,
                self.transferred_shards,
                worker.placement,
                request,
                self.now,
            )
        {
            return self.restart(ShardSet::All);
        }
        // A script that has written is not left half done for lack of memory, unless it exhausts
        // the reserve too.
        let granted = self.scope.flags.allow_oom || self.scope.has_written;
        let uses_reserve = command.flags.has_any(if granted {
            MAY_ALLOCATE
        } else {
            Flags::MAY_GROW
        });
        let demand: Option<DemandOf<'_>> = if !command.flags.has_any(NEEDS_ADMISSION) {
            None
        } else if uses_reserve {
            Some(Demand::Reserve)
        } else {
            Some(|request, _| Demand::Size(request))
        };
        let ran = if self.transferred_shards.is_empty() {
            let WorkerContext {
                executor, kernel, ..
            } = worker;
            let admitted = demand.map_or(Ok(()), |demand| {
                executor.admit_midway(request, demand(request, None), self.now)
            });
            admitted.map(|()| {
                executor.granted = granted;
                executor.run_request(request, self.now, reply, kernel.stamp_ns(), || {
                    kernel.stamp_ns()
                });
                executor.granted = false;
                *self.until = (*self.until).max(executor.take_depends());
            })
        } else {
            let shards = visible_shards(self.node, request, self.transferred_shards);
            Runner::new(worker, txn, mesh)
                .run_on_transferred(request, demand, shards, self.now, granted, reply)
        };
        if let Err(why) = ran {
            reply.extend_from_slice(why);
        } else if let Some(reads) = &mut self.scope.reads {
            reads.record_read(request);
            reads.record_write(request);
        }
        if reply.get(from) == Some(&b'-') {
            return self.on_error(request, reply, from);
        }
        self.scope.has_written |= command.flags.has(Flags::WRITE);
        self.scope.observed = self.scope.observed.after(command, request.args());
        Answer::Done
    }

    /// Handles a call whose error reply starts at `from`. If its keys must be loaded first, the
    /// script never sees that error, which it could take for a missing key.
    #[cold]
    fn on_error(&mut self, request: &Request, reply: &mut Vec<u8>, from: usize) -> Answer {
        let unknown_keys = self.unknown_keys(request);
        if !unknown_keys.is_empty() {
            if self.scope.undo.is_some() {
                self.scope.unknown_keys = unknown_keys;
                return self.restart(ShardSet::Cores(Vec::new()));
            }
            reply.truncate(from);
            reply.extend_from_slice(CANNOT_LOAD);
        }
        self.scope.error = reply[from..].to_vec();
        Answer::Done
    }

    /// The keys of a request that a read-through sink has yet to load.
    fn unknown_keys(&mut self, request: &Request) -> Vec<DbKey> {
        let command = COMMANDS_BY_NUMBER[usize::from(request.command)];
        let now = self.now;
        let find = |shard: &mut Shard| shard.unknown_keys(command, request.args(), request.db, now);
        let keys = if self.transferred_shards.is_empty() {
            find(&mut self.worker().executor.shard)
        } else {
            let shards = self.transferred_shards.iter_mut();
            shards.flat_map(|(_, held)| find(held.shard())).collect()
        };
        keys.into_iter().map(|(db, key)| (db, key.into())).collect()
    }

    /// Whether the transaction has the shard of `core`.
    fn has_shard(&mut self, core: CoreId) -> bool {
        if self.transferred_shards.is_empty() {
            return core == self.worker().id;
        }
        self.transferred_shards
            .iter()
            .any(|(held, _)| *held == core)
    }

    /// The shards that a request needs and the transaction does not have.
    fn missing_shards(&mut self, request: &Request) -> Option<ShardSet> {
        let placement = self.worker().placement;
        let command = COMMANDS_BY_NUMBER[usize::from(request.command)];
        let args: Args<'_> = request.args();
        let mut missing = Vec::new();
        for index in keys_of(command, args) {
            let owner = placement.core_of(Slot::of(args.get(index)));
            self.scope.first_owner.get_or_insert(owner);
            if !self.has_shard(owner) && !missing.contains(&owner) {
                missing.push(owner);
            }
        }
        // For the client of a per-core port, the whole keyspace is that core's shard.
        let sees_own_node = self.node.is_some_and(|node| self.has_shard(node));
        // With all shards, a script is rerun only for a write that its savepoints do not cover.
        let has_all_shards =
            self.transferred_shards.len().max(1) == usize::from(placement.core_count());
        let reads_held_shards = has_all_shards && !command.flags.has(Flags::WRITE);
        let uses_keyspace = (command.spread == Spread::Everywhere && !sees_own_node)
            || request.may_read_undeclared_keys();
        // The script has passed the requests that wait for loads, by its declared keys alone. On
        // transferred shards, it runs after all of them.
        let overtakes_load = self.transferred_shards.is_empty()
            && (self.worker().executor.holds)
                .is_behind_load(keys_of(command, args).map(|at| args.get(at)));
        if (uses_keyspace && !reads_held_shards) || overtakes_load {
            return Some(ShardSet::All);
        }
        (!missing.is_empty()).then_some(ShardSet::Cores(missing))
    }

    /// Aborts the script, so that it is rolled back and rerun with these shards too.
    pub(super) fn restart(&mut self, needed: ShardSet) -> Answer {
        self.scope.needed = Some(needed);
        Answer::Kill
    }

    fn monitor(&mut self, request: &Request) -> Answer {
        let Some(undo) = &mut self.scope.undo else {
            let Context {
                worker, monitors, ..
            } = self.server.context();
            monitors.record(worker.now, "lua", request);
            return Answer::Done;
        };
        if undo.monitor(request) {
            Answer::Done
        } else {
            self.restart(ShardSet::All)
        }
    }

    /// A time in the millisecond at which the script runs. Successive scripts get different
    /// microseconds, which some use as IDs.
    fn frozen_time(&mut self) -> Now {
        let Context {
            worker, scripts, ..
        } = self.server.context();
        let now = worker.now;
        let first_us = self.now * 1000;
        let last_us = &mut scripts.last_time_us;
        let time_us = *self.scope.time_us.get_or_insert_with(|| {
            let iteration_us = if now.wall.0 == self.now {
                first_us + u64::from(now.wall_us_part)
            } else {
                first_us
            };
            *last_us = iteration_us.max(*last_us + 1).min(first_us + 999);
            *last_us
        });
        Now {
            wall: WallMs(time_us / 1000),
            wall_us_part: (time_us % 1000) as u16,
            ..now
        }
    }

    /// Runs the engine commands that scripts may use.
    fn run_engine_command(&mut self, request: &Request, out: &mut Vec<u8>) -> Answer {
        let properties = properties_of(request.command);
        let args = request.args();
        let mut reply = Reply::new(out, request.proto);
        match properties.action {
            _ if properties.has(Attribute::Immediate) => self.server.run_handler(request, out),
            Action::KeySlot if self.node.is_some() => reply.integer(Slot::of(args.get(2)).0.into()),
            _ if properties.has(Attribute::ClusterOnly) && self.node.is_none() => {
                self.server.run_handler(request, out)
            }
            Action::Time => write_time(self.frozen_time(), &mut reply),
            Action::Select => {
                let settings = &self.worker().executor.settings;
                match settings.resolve_db(args.get(1)) {
                    // The regular handler reports the error.
                    None => self.server.run_handler(request, out),
                    found => {
                        self.scope.db = found;
                        reply.ok();
                    }
                }
            }
            Action::Debug => debug_in_script(args, &mut reply),
            Action::Publish { is_sharded } => {
                let publication = Publication::new(is_sharded, args.get(1), args.get(2));
                let WorkerContext {
                    id,
                    executor,
                    shared,
                    ..
                } = self.worker();
                reply.integer(
                    shared
                        .interest
                        .count_subscribers(id, &executor.shard, &publication)
                        as i64,
                );
                self.scope.publications.push(publication);
            }
            _ if properties.has(Attribute::Report) => return self.report(request, out),
            _ => reply.error("ERR This Redis command is not allowed from script"),
        }
        Answer::Done
    }
}
