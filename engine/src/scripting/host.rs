//! The server interface that scripts call, and the script cache.
//!
//! A script's commands run on its transaction's shards (see [`crate::txn::multi`]). They are logged and propagated as one atomic
//! group, so recovery and replicas never rerun the script. All cores share the cache, so `EVALSHA` works on any core.

#[path = "../exec/script/host.rs"]
mod driver;

use crate::mesh::scatter_gather::{ShardQuery, ShardResponse};
use crate::pubsub::Publication;
use crate::scripting::functions::Sources;
use crate::scripting::libraries::SharedLibraries;
use crate::scripting::reads::ScriptReads;
use crate::txn::multi::{Progress, Undo};
use base::request::Request;
use base::slot_map::CoreId;
use scripts::{Answer, Digest, Function, Host, Level, Pulse, Runtime, Script};
use shards::Db;
use shards::command::properties::{Action, ScriptSource, properties_of};
use shards::share::Permit;
use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

/// How long a script runs before yielding to the event loop.
const SLICE_NS: u64 = 5_000_000;

/// The time slice in VM hook calls, in case the clock does not advance.
const SLICE_PULSES: u32 = 100;

/// Maximum cached `EVAL` scripts. Scripts from `SCRIPT LOAD` stay until `SCRIPT FLUSH`.
const EVICTABLE_SCRIPTS_MAX: usize = 500;

/// The largest request buffer kept between a script's commands.
const REQUEST_BYTES_KEPT: usize = 64 * 1024;

/// Script sources, shared by all cores. A core takes the lock only on its first use of a script.
#[derive(Debug, Default)]
pub struct ScriptCache {
    texts: Mutex<Texts>,
    /// The number of flushes.
    flushes: AtomicU64,
    /// The committed function libraries.
    libraries: Mutex<SharedLibraries>,
    /// The libraries' current version; see [`crate::scripting::functions`].
    library_version: AtomicU64,
}

#[derive(Debug, Default)]
struct Texts {
    by_digest: HashMap<Digest, (Arc<[u8]>, bool)>,
    /// Evictable scripts, oldest first.
    evictable: std::collections::VecDeque<Digest>,
    /// What the scripts from `SCRIPT LOAD` cost the tenants that loaded them first.
    charges: HashMap<Digest, Permit>,
}

impl ScriptCache {
    /// Caches a script. If `stays` is set, only `SCRIPT FLUSH` removes it.
    pub(crate) fn put(&self, digest: Digest, text: &[u8], stays: bool) {
        let mut texts = self.texts.lock().expect("the lock is not poisoned");
        let Texts { by_digest, evictable, .. } = &mut *texts;
        let entry = by_digest.entry(digest).or_insert_with(|| {
            evictable.push_back(digest);
            (text.into(), false)
        });
        if stays && !entry.1 {
            entry.1 = true;
            evictable.retain(|other| *other != digest);
        }
        if evictable.len() > EVICTABLE_SCRIPTS_MAX
            && let Some(oldest) = evictable.pop_front()
        {
            by_digest.remove(&oldest);
        }
    }

    /// Caches a script transferred from another process.
    pub fn keep(&self, text: &[u8], stays: bool) {
        self.put(scripts::digest_of(text), text, stays);
    }

    /// Whether `SCRIPT LOAD` has loaded this script.
    fn is_pinned(&self, digest: &Digest) -> bool {
        self.texts.lock().expect("the lock is not poisoned").by_digest.get(digest).is_some_and(|(_, stays)| *stays)
    }

    /// Keeps `permit` until the cache is flushed.
    fn charge(&self, digest: Digest, permit: Permit) {
        self.texts.lock().expect("the lock is not poisoned").charges.insert(digest, permit);
    }

    /// All sources, each with whether it is pinned.
    pub fn all(&self) -> Vec<(Arc<[u8]>, bool)> {
        self.texts.lock().expect("the lock is not poisoned").by_digest.values().cloned().collect()
    }

    /// The source with this digest, ignoring case.
    pub(crate) fn get(&self, digest: &[u8]) -> Option<Arc<[u8]>> {
        let digest = Digest::try_from(digest).ok()?.map(|digit| digit.to_ascii_lowercase());
        self.texts.lock().expect("the lock is not poisoned").by_digest.get(&digest).map(|(text, _)| text.clone())
    }

    /// Publishes the changes of one version to all cores.
    pub(crate) fn put_libraries(&self, library_version: u64, sources: Sources) {
        let mut libraries = self.libraries.lock().expect("the lock is not poisoned");
        self.library_version.store(libraries.publish(library_version, sources), Ordering::Release);
    }

    /// The number and total size of the cached sources.
    pub(crate) fn texts(&self) -> (usize, usize) {
        let texts = self.texts.lock().expect("the lock is not poisoned");
        (texts.by_digest.len(), texts.by_digest.values().map(|(text, _)| text.len()).sum())
    }

    /// The number and total size of the function libraries.
    pub(crate) fn libraries(&self) -> (usize, usize) {
        let libraries = self.libraries.lock().expect("the lock is not poisoned");
        libraries.usage()
    }

    /// Removes all scripts.
    pub(crate) fn flush(&self) {
        *self.texts.lock().expect("the lock is not poisoned") = Texts::default();
        self.flushes.fetch_add(1, Ordering::Release);
    }
}

/// One core's scripts.
#[derive(Default)]
pub(crate) struct LocalScripts {
    /// The Lua VM, created on first use.
    runtime: Option<Runtime>,
    /// The shared cache's flush count when last checked.
    flushes: u64,
    /// Which version of the libraries this core has.
    library_version: u64,
    /// A buffer reused for each command of a script.
    request: Option<Request>,
    /// The last script's error was already counted for the command that raised it.
    error_is_counted: bool,
    /// `DEBUG SET-DISABLE-DENY-SCRIPTS`: scripts may call `DEBUG`.
    may_debug: bool,
    /// The latest [`ScriptScope::time_us`].
    last_time_us: u64,
    query: ScriptQuery,
}

/// A server-wide query, such as `INFO`, made by a script. Such a script has all shards, so there is at most one.
#[derive(Default)]
enum ScriptQuery {
    #[default]
    None,
    /// A handler needs the responses to this query, and must be called again with them.
    Wanted(Box<ShardQuery>),
    /// The responses so far.
    Sent(Vec<ShardResponse>),
}

impl LocalScripts {
    /// Collects one core's response to a script's query.
    pub(crate) fn on_response(&mut self, response: ShardResponse) {
        let ScriptQuery::Sent(responses) = &mut self.query else { unreachable!("the script waits for every response") };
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

    /// Drops this core's compiled scripts if the shared cache was flushed since the last check.
    fn apply_flushes(&mut self, runtime: &mut Runtime, cache: &ScriptCache) {
        let flushes = cache.flushes.load(Ordering::Acquire);
        if self.flushes != flushes {
            self.flushes = flushes;
            runtime.flush();
        }
    }

    /// Memory used by this core's Lua VM.
    pub(crate) fn vm_bytes(&self) -> u64 {
        self.runtime.as_ref().map_or(0, Runtime::memory_used_bytes) as u64
    }
}

/// Explains why a script is slow.
pub(crate) fn log_restart(request: &Request) {
    tracing::info!(
        "script {} needs other shards than that of its declared keys and must lock all shards, which is slower; \
         give its keys a common {{hash tag}}. Further cases are counted in script_restarts in INFO",
        String::from_utf8_lossy(&digest_of_request(request))
    );
}

fn digest_of_request(request: &Request) -> Digest {
    let args = request.args();
    let is_by_digest = properties_of(request.command).action == Action::RunScript(ScriptSource::Digest);
    match Digest::try_from(args.get(1)) {
        Ok(digest) if is_by_digest => digest.map(|digit| digit.to_ascii_lowercase()),
        _ => scripts::digest_of(args.get(1)),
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
    /// A kill was requested.
    pub(crate) is_killed: bool,
    /// The script accessed undeclared keys on other shards.
    used_undeclared_shards: bool,
    /// The owner of the first key that a script accessed.
    pub(crate) first_owner: Option<CoreId>,
    /// Present while the transaction has only one of several shards.
    pub(crate) undo: Option<Undo>,
    /// The keys read so far, if the client tracks them.
    pub(crate) reads: Option<ScriptReads>,
    /// Messages to publish when the transaction ends.
    pub(crate) publications: Vec<Publication>,
    /// The reply to `TIME`, which is the same throughout the transaction.
    time_us: Option<u64>,
}

impl Progress {
    /// The request whose script is suspended.
    pub(crate) fn running(&self) -> Option<&Request> {
        self.run.as_ref().and_then(|_| self.transaction.requests.get(self.replies.count()))
    }
}

/// A script or function to run.
enum Named {
    Script(Script),
    Function(Function),
}

/// The host while a library loads. It only supports logging.
pub(crate) struct Listener;

impl Host for Listener {
    fn call(&mut self, _words: &[&[u8]], _resp3: bool, _reply: &mut Vec<u8>) -> Answer {
        Answer::Kill
    }

    fn permits(&mut self, _words: &[&[u8]]) -> Option<bool> {
        None
    }

    fn log(&mut self, level: Level, text: &[u8]) {
        log(level, text);
    }

    fn clock_seconds(&mut self) -> f64 {
        0.0
    }

    fn pulse(&mut self) -> Pulse {
        Pulse::Go
    }
}

/// Logs a line from a script.
fn log(level: Level, text: &[u8]) {
    let text = String::from_utf8_lossy(text);
    match level {
        Level::Debug => tracing::debug!(target: "script", "{text}"),
        Level::Verbose | Level::Notice => tracing::info!(target: "script", "{text}"),
        Level::Warning => tracing::warn!(target: "script", "{text}"),
    }
}

/// Whether a request calls a function.
pub(crate) fn is_function(request: &Request) -> bool {
    properties_of(request.command).action == Action::RunScript(ScriptSource::Function)
}
