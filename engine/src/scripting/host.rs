//! The script cache, and what a Lua VM needs of its host apart from running commands.
//!
//! All cores share the cache, so `EVALSHA` works on any core.

use crate::scripting::functions::Sources;
use crate::scripting::libraries::SharedLibraries;
use base::request::Request;
use scripts::{Answer, Digest, Host, Level, Pulse};
use shards::command::properties::{Action, ScriptSource, properties_of};
use shards::share::{Limit, Permit, Shares, Tenant};
use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

/// The scripts that a tenant may keep with `SCRIPT LOAD`.
const SCRIPT_BYTES: Limit = Limit::per_tenant(64 << 20);
/// The approximate memory of a compiled script beyond its source.
const SCRIPT_OVERHEAD_BYTES: usize = 512;

/// Maximum cached `EVAL` scripts. Scripts from `SCRIPT LOAD` stay until `SCRIPT FLUSH`.
const EVICTABLE_SCRIPTS_MAX: usize = 500;

/// Script sources, shared by all cores. A core takes the lock only on its first use of a script.
#[derive(Debug, Default)]
pub struct ScriptCache {
    texts: Mutex<Texts>,
    /// The number of flushes.
    pub(super) flushes: AtomicU64,
    /// The committed function libraries.
    pub(super) libraries: Mutex<SharedLibraries>,
    /// The libraries' current version; see [`crate::scripting::functions`].
    pub(super) library_version: AtomicU64,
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
        let Texts {
            by_digest,
            evictable,
            ..
        } = &mut *texts;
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

    /// Takes what `SCRIPT LOAD` costs a tenant, unless the script is already loaded. The error is a
    /// reply without its `-`.
    pub(crate) fn permit(
        &self,
        shares: &Shares,
        tenant: Option<Tenant>,
        text: &[u8],
    ) -> Result<Option<Permit>, String> {
        let tenant = tenant.filter(|_| !self.is_pinned(&scripts::digest_of(text)));
        let take =
            |tenant| shares.try_take(SCRIPT_BYTES, &tenant, text.len() + SCRIPT_OVERHEAD_BYTES);
        tenant
            .map(take)
            .transpose()
            .map_err(|rejection| rejection.to_string())
    }

    /// Whether `SCRIPT LOAD` has loaded this script.
    fn is_pinned(&self, digest: &Digest) -> bool {
        self.texts
            .lock()
            .expect("the lock is not poisoned")
            .by_digest
            .get(digest)
            .is_some_and(|(_, stays)| *stays)
    }

    /// Keeps `permit` until the cache is flushed.
    pub(super) fn charge(&self, digest: Digest, permit: Permit) {
        self.texts
            .lock()
            .expect("the lock is not poisoned")
            .charges
            .insert(digest, permit);
    }

    /// All sources, each with whether it is pinned.
    pub fn all(&self) -> Vec<(Arc<[u8]>, bool)> {
        self.texts
            .lock()
            .expect("the lock is not poisoned")
            .by_digest
            .values()
            .cloned()
            .collect()
    }

    /// The source with this digest, ignoring case.
    pub(crate) fn get(&self, digest: &[u8]) -> Option<Arc<[u8]>> {
        let digest = Digest::try_from(digest)
            .ok()?
            .map(|digit| digit.to_ascii_lowercase());
        self.texts
            .lock()
            .expect("the lock is not poisoned")
            .by_digest
            .get(&digest)
            .map(|(text, _)| text.clone())
    }

    /// Publishes the changes of one version to all cores.
    pub(crate) fn put_libraries(&self, library_version: u64, sources: Sources) {
        let mut libraries = self.libraries.lock().expect("the lock is not poisoned");
        self.library_version.store(
            libraries.publish(library_version, sources),
            Ordering::Release,
        );
    }

    /// The number and total size of the cached sources.
    pub(crate) fn texts(&self) -> (usize, usize) {
        let texts = self.texts.lock().expect("the lock is not poisoned");
        (
            texts.by_digest.len(),
            texts.by_digest.values().map(|(text, _)| text.len()).sum(),
        )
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

/// Explains why a script is slow.
pub(crate) fn log_restart(request: &Request) {
    tracing::info!(
        "script {} needs other shards than those of its declared keys and must run again, which \
         is slower; declare its keys, or give them a common {{hash tag}}. Further cases are \
         counted in script_restarts in INFO",
        String::from_utf8_lossy(&digest_of_request(request))
    );
}

fn digest_of_request(request: &Request) -> Digest {
    let args = request.args();
    let is_by_digest =
        properties_of(request.command).action == Action::RunScript(ScriptSource::Digest);
    match Digest::try_from(args.get(1)) {
        Ok(digest) if is_by_digest => digest.map(|digit| digit.to_ascii_lowercase()),
        _ => scripts::digest_of(args.get(1)),
    }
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

/// Logs a script's message as one line.
pub(crate) fn log(level: Level, text: &[u8]) {
    let text = String::from_utf8_lossy(text).replace(char::is_control, " ");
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
