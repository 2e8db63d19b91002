//! Runs scripts on this core and executes the commands that they call.

mod queries;

use super::{Named, REQUEST_BYTES_KEPT, SLICE_NS, SLICE_PULSES, ScriptScope, is_function, log};
use crate::commands::{debug_in_script, write_time};
use crate::exec::admission::shard::{Demand, MAY_ALLOCATE, NEEDS_ADMISSION};
use crate::exec::admission::{Admission, Source};
use crate::exec::audit::record_script_call;
use crate::pubsub::Publication;
use crate::runtime::core::Core;
use crate::txn::multi::{Pause, Progress, counters, may_read_undeclared_keys, visible_shards};
use crate::txn::shard_transfer::TransferredShard;
use auth::Caller;
use auth::audit::is_audited_command;
use base::request::Request;
use base::slot_map::CoreId;
use netio::{ConnId, Kernel, Now, WallMs};
use scripts::{Answer, Call, Digest, Host, Level, Library, Pulse, Runtime, Script, Step};
use shards::command::properties::{Action, Attribute, ScriptSource, properties_of};
use shards::command::{COMMANDS_BY_NUMBER, Flags, Handler, Resolved, Spread, keys_of, resolve, validate};
use shards::share::Limit;
use shards::wal::Lsn;
use shards::wire::{Args, Proto, Reply};
use shards::{Db, Slot};
use std::sync::atomic::Ordering;

/// The scripts that a tenant may keep with `SCRIPT LOAD`.
const SCRIPT_BYTES: Limit = Limit::per_tenant(64 << 20);
/// The approximate memory of a compiled script beyond its source.
const SCRIPT_OVERHEAD_BYTES: usize = 512;

impl<K: Kernel> Core<K> {
    /// Validates an `EVAL` or `FCALL` request without running it, and returns the script's flags.
    pub(crate) fn check_script(&mut self, request: &Request) -> Result<scripts::Flags, String> {
        let mut runtime = self.take_runtime();
        let resolved = self.resolve_script(&mut runtime, request);
        self.scripts.runtime = Some(runtime);
        resolved.map(|_| self.script_flags(request))
    }

    /// `SCRIPT LOAD`: compiles and caches a script, at the expense of the connection's tenant. The error is a reply without its `-`.
    pub(crate) fn load_script(&mut self, id: ConnId, text: &[u8]) -> Result<Digest, String> {
        let tenant = self.tenant_of(id).filter(|_| !self.shared.scripts.is_pinned(&scripts::digest_of(text)));
        let take = |tenant| self.shared.shares.script_bytes.try_take(SCRIPT_BYTES, &tenant, text.len() + SCRIPT_OVERHEAD_BYTES);
        let permit = tenant.map(take).transpose().map_err(|refusal| refusal.to_string())?;
        let mut runtime = self.take_runtime();
        let loaded = self.compile_and_cache(&mut runtime, text, true);
        self.scripts.runtime = Some(runtime);
        let digest = *loaded?.digest();
        if let Some(permit) = permit {
            self.shared.scripts.charge(digest, permit);
        }
        Ok(digest)
    }

    fn compile_and_cache(&mut self, runtime: &mut Runtime, text: &[u8], stays: bool) -> Result<Script, String> {
        self.scripts.apply_flushes(runtime, &self.shared.scripts);
        let known = runtime.scripts_count();
        let script = if stays { runtime.load(text) } else { runtime.script(text) }?;
        if runtime.scripts_count() != known || stays {
            self.shared.scripts.put(*script.digest(), text, stays);
        }
        Ok(script)
    }

    /// Calls `show` with every library and its name, sorted by name.
    pub(crate) fn with_libraries(&mut self, show: impl FnOnce(&[(&[u8], &Library)])) {
        let mut runtime = self.take_runtime();
        self.refresh_libraries(&mut runtime);
        show(&runtime.libraries().collect::<Vec<_>>());
        self.scripts.runtime = Some(runtime);
    }

    /// A function's declared flags; `None` if it does not exist.
    fn function_flags(&mut self, name: &[u8]) -> Option<scripts::Flags> {
        let mut runtime = self.take_runtime();
        self.refresh_libraries(&mut runtime);
        let flags = runtime.function(name).map(|function| scripts::Flags { declared: true, ..function.flags() });
        self.scripts.runtime = Some(runtime);
        flags
    }

    /// The declared flags of a request's script; the defaults if it does not exist.
    pub(crate) fn script_flags(&mut self, request: &Request) -> scripts::Flags {
        let (command, named) = (COMMANDS_BY_NUMBER[usize::from(request.command)], request.args().get(1));
        let flags = if is_function(request) {
            self.function_flags(named).unwrap_or_default()
        } else if command.properties().action == Action::RunScript(ScriptSource::Digest) {
            // Try this core's scripts first, because the shared cache takes a lock.
            let known = self.scripts.runtime.as_mut().and_then(|runtime| runtime.find(named)).map(|script| script.flags());
            known.or_else(|| self.shared.scripts.get(named).map(|text| scripts::Flags::of(&text))).unwrap_or_default()
        } else {
            scripts::Flags::of(named)
        };
        scripts::Flags { no_writes: flags.no_writes || command.flags.has(Flags::READONLY), ..flags }
    }

    /// Loads the libraries that have changed since this core's version.
    fn refresh_libraries(&mut self, runtime: &mut Runtime) {
        let cache = &self.shared.scripts;
        if cache.library_version.load(Ordering::Acquire) != self.scripts.library_version {
            let libraries = cache.libraries.lock().expect("the lock is not poisoned");
            match libraries.update(runtime, self.scripts.library_version) {
                Ok(library_version) => self.scripts.library_version = library_version,
                // A running script may hold the memory. The next call retries.
                Err(error) => tracing::warn!("cannot load function libraries on this core yet: {error}"),
            }
        }
    }

    fn take_runtime(&mut self) -> Runtime {
        self.scripts.runtime.take().unwrap_or_else(|| self.new_runtime())
    }

    /// An empty runtime.
    pub(crate) fn new_runtime(&self) -> Runtime {
        let settings = scripts::Settings { version: crate::commands::REDIS_VERSION.to_owned(), ..scripts::Settings::default() };
        Runtime::new(&settings, self.shared.key_seed ^ u64::from(self.id.0))
    }

    /// Starts or resumes a request's script.
    pub(crate) fn run_script(&mut self, progress: &mut Progress, request: &Request) -> Pause {
        let mut runtime = self.take_runtime();
        let pause = self.run_script_with(&mut runtime, progress, request);
        self.scripts.runtime = Some(runtime);
        pause
    }

    fn run_script_with(&mut self, runtime: &mut Runtime, progress: &mut Progress, request: &Request) -> Pause {
        let args = request.args();
        let command = COMMANDS_BY_NUMBER[usize::from(request.command)];
        let Progress { transaction, replies, now, until, transferred_shards, scope, run, .. } = progress;
        scope.db.get_or_insert(request.db);
        let (run, scope_flags) = (run.take(), scope.flags);
        let mut host = ScriptHost {
            core: self,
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
        host.begun_ns = host.core.kernel.stamp_ns();
        // The script writes its reply only when it ends.
        let reply = replies.begin();
        let reply_from = reply.len();
        let step = match run {
            Some(run) => run.resume(&mut host, reply),
            None => match host.core.resolve_script(runtime, request) {
                Ok((named, count)) => {
                    let words: Vec<&[u8]> = args.iter_from(3).collect();
                    let (keys, args) = words.split_at(count);
                    let call = Call { keys, args, resp3: host.proto_is_3 };
                    match named {
                        Named::Script(script) => {
                            host.declare(script.flags());
                            runtime.run(&script, call, &mut host, reply)
                        }
                        Named::Function(function) => {
                            host.declare(function.flags());
                            runtime.call(&function, call, &mut host, reply)
                        }
                    }
                }
                Err(why) => {
                    Reply::new(reply, request.proto).error(&why);
                    Step::Done
                }
            },
        };
        let ns = host.core.kernel.stamp_ns().saturating_sub(host.begun_ns);
        replies.script_ns += ns;
        if scope.used_undeclared_shards {
            return Pause::Roams;
        }
        if let Step::Suspended(run) = step {
            progress.run = Some(run);
            return Pause::Suspended;
        }
        // Reset the per-script state for the transaction's next script.
        let ScriptScope { db, is_killed, has_written, flags, error, .. } = &mut progress.scope;
        (*db, *is_killed, *has_written, *flags) = (None, false, false, scripts::Flags::default());
        let error = std::mem::take(error);
        self.scripts.error_is_counted = !error.is_empty() && replies.bytes()[reply_from..].starts_with(error.trim_ascii_end());
        replies.error_is_counted = self.scripts.error_is_counted;
        replies.end();
        Pause::Done
    }

    /// Validates a request and returns the script or function to run, with its number of keys. Every context goes through here.
    fn resolve_script(&mut self, runtime: &mut Runtime, request: &Request) -> Result<(Named, usize), String> {
        let (command, args) = (COMMANDS_BY_NUMBER[usize::from(request.command)], request.args());
        let (name, key_count) = (args.get(1), validate::script_key_count(command, args));
        if is_function(request) {
            self.refresh_libraries(runtime);
            let function = runtime.function(name).ok_or("ERR Function not found")?;
            let key_count = key_count?;
            if command.flags.has(Flags::READONLY) && !function.flags().no_writes {
                return Err("ERR Can not execute a script with write flag using *_ro command.".to_owned());
            }
            return Ok((Named::Function(function), key_count));
        }
        let key_count = key_count?;
        let script = if command.properties().action == Action::RunScript(ScriptSource::Digest) {
            self.scripts.apply_flushes(runtime, &self.shared.scripts);
            match runtime.find(name) {
                Some(script) => script,
                None => runtime.script(&self.shared.scripts.get(name).ok_or("NOSCRIPT No matching script. Please use EVAL.")?)?,
            }
        } else {
            self.compile_and_cache(runtime, name, false)?
        };
        Ok((Named::Script(script), key_count))
    }
}

/// The host for one time slice of a script.
struct ScriptHost<'a, K: Kernel> {
    core: &'a mut Core<K>,
    /// The user for ACL checks; `None` if unrestricted.
    caller: Option<&'a Caller>,
    /// The transferred shards; empty when running directly on the local shard.
    transferred_shards: &'a mut Vec<(CoreId, Box<TransferredShard>)>,
    /// See [`crate::txn::multi::Transaction::node`].
    node: Option<CoreId>,
    scope: &'a mut ScriptScope,
    now: u64,
    until: &'a mut Lsn,
    proto_is_3: bool,
    is_read_only: bool,
    begun_ns: u64,
    pulses: u32,
}

impl<K: Kernel> Host for ScriptHost<'_, K> {
    fn call(&mut self, words: &[&[u8]], resp3: bool, reply: &mut Vec<u8>) -> Answer {
        let proto = if resp3 { Proto::Resp3 } else { Proto::Resp2 };
        let db = self.scope.db.expect("a script is running");
        let mut request = self.core.scripts.request.take().unwrap_or_else(|| Request::of(0, db, proto, std::iter::empty()));
        request.fill(words);
        (request.db, request.proto) = (db, proto);
        let from = reply.len();
        let admitted = self.admit(&mut request);
        let command = match admitted.is_err().then(|| resolve(request.args())) {
            Some(Resolved::WrongArity { command }) => command,
            _ => request.command,
        };
        let before = counters(&self.core.executor.metrics, command);
        let answer = match admitted {
            Ok(()) => match self.run(&request, reply) {
                Answer::Done if self.core.monitors.is_active() => self.monitor(&request),
                answer => answer,
            },
            Err(error) => {
                reply.extend_from_slice(&error);
                let metrics = &mut self.core.executor.metrics;
                metrics.count_error(&reply[from..]);
                if let Resolved::Command(command) | Resolved::WrongArity { command } = resolve(request.args()) {
                    metrics.commands[usize::from(command)].rejected += 1;
                }
                self.scope.error = error;
                Answer::Done
            }
        };
        if let Some(undo) = &mut self.scope.undo {
            undo.note_counted(&self.core.executor.metrics, command, before, &reply[from..]);
        }
        // A script that must be rerun is audited during the rerun.
        if self.core.shared.audit.is_on() && matches!(answer, Answer::Done) && is_audited_command(request.command) {
            record_script_call(&self.core.shared, self.core.now_ms(), self.caller, &request, &reply[from..]);
        }
        self.core.scripts.request = Some(request).filter(|request| request.bytes.capacity() <= REQUEST_BYTES_KEPT);
        answer
    }

    fn permits(&mut self, words: &[&[u8]]) -> Option<bool> {
        let db = self.scope.db.expect("a script is running");
        let request = Request::of(0, db, Proto::Resp2, words.iter().copied());
        let Resolved::Command(command) = resolve(request.args()) else { return None };
        Some(self.caller.is_none_or(|caller| self.core.check_user_permissions(&caller.user, command, request.args(), db).is_ok()))
    }

    fn log(&mut self, level: Level, text: &[u8]) {
        log(level, text);
    }

    fn has_wrong_arity(&mut self, words: &[&[u8]]) -> bool {
        matches!(resolve(Request::of(0, Db(0), Proto::Resp2, words.iter().copied()).args()), Resolved::WrongArity { .. })
    }

    fn clock_seconds(&mut self) -> f64 {
        self.core.kernel.stamp_ns() as f64 / 1e9
    }

    fn pulse(&mut self) -> Pulse {
        if self.scope.is_killed {
            return Pulse::Kill;
        }
        self.pulses += 1;
        let is_slice_over = self.core.kernel.stamp_ns().saturating_sub(self.begun_ns) > SLICE_NS || self.pulses > SLICE_PULSES;
        if is_slice_over { Pulse::Suspend } else { Pulse::Go }
    }
}

impl<K: Kernel> ScriptHost<'_, K> {
    /// Applies the flags of the script that is starting.
    fn declare(&mut self, flags: scripts::Flags) {
        self.scope.flags = flags;
        self.is_read_only |= flags.no_writes;
    }

    /// Resolves the command, and returns the error reply if the script may not run it.
    fn admit(&mut self, request: &mut Request) -> Result<(), Vec<u8>> {
        match resolve(request.args()) {
            Resolved::Command(number) => request.command = number,
            Resolved::WrongArity { .. } => return Err(b"-ERR Wrong number of args calling Redis command from script\r\n".to_vec()),
            _ => return Err(b"-ERR Unknown Redis command called from script\r\n".to_vec()),
        }
        let source = Source::Script { caller: self.caller, is_read_only: self.is_read_only, has_written: self.scope.has_written };
        if let Admission::Reject(error) = self.core.admit(source, request) { Err(error) } else { Ok(()) }
    }

    fn run(&mut self, request: &Request, reply: &mut Vec<u8>) -> Answer {
        let command = COMMANDS_BY_NUMBER[usize::from(request.command)];
        let from = reply.len();
        if !matches!(command.handler, Handler::Shard(_)) {
            let answer = self.run_engine_command(request, reply);
            if answer != Answer::Done {
                return answer;
            }
            let metrics = &mut self.core.executor.metrics;
            metrics.count_run(request.command, 0, false);
            metrics.count_failure(request.command, &reply[from..]);
            if reply.get(from) == Some(&b'-') {
                self.scope.error = reply[from..].to_vec();
            }
            return Answer::Done;
        }
        if self.scope.undo.is_some()
            && !(self.is_local(request) && self.core.prepare_undo(self.scope, self.transferred_shards, request, self.now))
        {
            return self.restart();
        }
        // A script that has written is not left half done for lack of memory, unless it exhausts the reserve too.
        let granted = self.scope.flags.allow_oom || self.scope.has_written;
        let uses_reserve = command.flags.has_any(if granted { MAY_ALLOCATE } else { Flags::MAY_GROW });
        let demand = |request, owner| if uses_reserve { Demand::Reserve(request, owner) } else { Demand::Size(request) };
        if command.flags.has_any(NEEDS_ADMISSION)
            && let Err(why) = self.core.admit_on_shards(request, demand, self.transferred_shards, self.now)
        {
            reply.extend_from_slice(why);
            self.scope.error = why.to_vec();
            return Answer::Done;
        }
        if let Some(reads) = &mut self.scope.reads {
            reads.record_read(request);
            reads.record_write(request);
        }
        if self.transferred_shards.is_empty() {
            let Core { executor, kernel, .. } = &mut *self.core;
            executor.granted = granted;
            executor.run_request(request, self.now, reply, kernel.stamp_ns(), || kernel.stamp_ns());
            executor.granted = false;
            *self.until = (*self.until).max(executor.take_depends());
        } else {
            self.core.run_on_transferred(request, visible_shards(self.node, request, self.transferred_shards), self.now, granted, reply);
        }
        let has_failed = reply.get(from) == Some(&b'-');
        if has_failed {
            self.scope.error = reply[from..].to_vec();
        }
        self.scope.has_written |= command.flags.has(Flags::WRITE) && !has_failed;
        Answer::Done
    }

    /// Whether a request needs only this core's shard.
    fn is_local(&mut self, request: &Request) -> bool {
        let placement = self.core.placement;
        let command = COMMANDS_BY_NUMBER[usize::from(request.command)];
        let args: Args<'_> = request.args();
        let mut owners = keys_of(command, args).map(|index| placement.core_of(Slot::of(args.get(index)))).peekable();
        self.scope.first_owner = self.scope.first_owner.or(owners.peek().copied());
        (command.spread != Spread::Everywhere || self.node.is_some())
            && !may_read_undeclared_keys(request)
            && owners.all(|owner| owner == self.core.id)
    }

    /// Aborts the script, so that it is rolled back and rerun with the shards that it needs.
    fn restart(&mut self) -> Answer {
        self.scope.used_undeclared_shards = true;
        Answer::Kill
    }

    fn monitor(&mut self, request: &Request) -> Answer {
        let Some(undo) = &mut self.scope.undo else {
            self.core.monitors.record(self.core.now, "lua", request);
            return Answer::Done;
        };
        if undo.monitor(request) { Answer::Done } else { self.restart() }
    }

    /// A time in the millisecond at which the script runs. Successive scripts get different microseconds, which some use as IDs.
    fn frozen_time(&mut self) -> Now {
        let (now, first_us, last_us) = (self.core.now, self.now * 1000, &mut self.core.scripts.last_time_us);
        let time_us = *self.scope.time_us.get_or_insert_with(|| {
            let iteration_us = if now.wall.0 == self.now { first_us + u64::from(now.wall_us_part) } else { first_us };
            *last_us = iteration_us.max(*last_us + 1).min(first_us + 999);
            *last_us
        });
        Now { wall: WallMs(time_us / 1000), wall_us_part: (time_us % 1000) as u16, ..now }
    }

    /// Runs the engine commands that scripts may use.
    fn run_engine_command(&mut self, request: &Request, out: &mut Vec<u8>) -> Answer {
        let (properties, args) = (properties_of(request.command), request.args());
        let mut reply = Reply::new(out, request.proto);
        match properties.action {
            _ if properties.has(Attribute::Immediate) => self.core.serve_script(request, out),
            Action::KeySlot if self.node.is_some() => reply.integer(Slot::of(args.get(2)).0.into()),
            _ if properties.has(Attribute::ClusterOnly) && self.node.is_none() => self.core.serve_script(request, out),
            Action::Time => write_time(self.frozen_time(), &mut reply),
            Action::Select => {
                let settings = &self.core.executor.settings;
                match settings.db_meant(args.get(1)) {
                    // The regular handler reports the error.
                    None => self.core.serve_script(request, out),
                    found => {
                        self.scope.db = found;
                        reply.ok();
                    }
                }
            }
            Action::Debug => debug_in_script(args, &mut reply),
            Action::Publish { is_sharded } => {
                let publication = Publication::new(is_sharded, args.get(1), args.get(2));
                reply.integer(self.core.count_subscribers(&publication) as i64);
                self.scope.publications.push(publication);
            }
            _ if properties.has(Attribute::Report) => return self.report(request, out),
            _ => reply.error("ERR This Redis command is not allowed from script"),
        }
        Answer::Done
    }
}
