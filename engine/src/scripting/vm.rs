//! A core's Lua VM, which compiles scripts and libraries from the shared cache as it needs them.

use super::host::{ScriptCache, is_function};
use base::request::Request;
use scripts::{Digest, Function, Library, Runtime, Script};
use shards::command::properties::{Action, ScriptSource};
use shards::command::{COMMANDS_BY_NUMBER, Flags, validate};
use shards::share::Permit;
use std::sync::atomic::Ordering;

/// One core's VM, and how far it has followed the shared cache.
pub(crate) struct Vm {
    pub(crate) runtime: Runtime,
    /// The shared cache's flush count when last checked.
    flushes: u64,
    /// Which version of the libraries this core has.
    library_version: u64,
}

/// A script or function to run.
pub(crate) enum Named {
    Script(Script),
    Function(Function),
}

impl Vm {
    pub(crate) fn new(runtime: Runtime) -> Vm {
        Vm {
            runtime,
            flushes: 0,
            library_version: 0,
        }
    }

    /// Validates an `EVAL` or `FCALL` request without running it, and returns the script's flags.
    pub(crate) fn check(
        &mut self,
        cache: &ScriptCache,
        request: &Request,
    ) -> Result<scripts::Flags, String> {
        self.resolve(cache, request)
            .map(|_| declared_flags(Some(self), cache, request))
    }

    /// Validates a request and returns the script or function to run, with its number of keys.
    /// Every context goes through here.
    pub(crate) fn resolve(
        &mut self,
        cache: &ScriptCache,
        request: &Request,
    ) -> Result<(Named, usize), String> {
        let command = COMMANDS_BY_NUMBER[usize::from(request.command)];
        let args = request.args();
        let name = args.get(1);
        let key_count = validate::script_key_count(command, args);
        if is_function(request) {
            self.refresh_libraries(cache);
            let function = self
                .runtime
                .function(name)
                .ok_or("ERR Function not found")?;
            let key_count = key_count?;
            if command.flags.has(Flags::READONLY) && !function.flags().no_writes {
                return Err(
                    "ERR Can not execute a script with write flag using *_ro command.".to_owned(),
                );
            }
            return Ok((Named::Function(function), key_count));
        }
        let key_count = key_count?;
        let script = if command.properties.action == Action::RunScript(ScriptSource::Digest) {
            self.apply_flushes(cache);
            match self.runtime.find(name) {
                Some(script) => script,
                None => self.runtime.script(
                    &cache
                        .get(name)
                        .ok_or("NOSCRIPT No matching script. Please use EVAL.")?,
                )?,
            }
        } else {
            self.compile_and_cache(cache, name, false)?
        };
        Ok((Named::Script(script), key_count))
    }

    /// Compiles a script and pins it in the cache, which keeps `permit` with it.
    pub(crate) fn load(
        &mut self,
        cache: &ScriptCache,
        text: &[u8],
        permit: Option<Permit>,
    ) -> Result<Digest, String> {
        let digest = *self.compile_and_cache(cache, text, true)?.digest();
        if let Some(permit) = permit {
            cache.charge(digest, permit);
        }
        Ok(digest)
    }

    /// Every library and its name, sorted by name.
    pub(crate) fn libraries(&mut self, cache: &ScriptCache) -> Vec<(&[u8], &Library)> {
        self.refresh_libraries(cache);
        self.runtime.libraries().collect()
    }

    fn compile_and_cache(
        &mut self,
        cache: &ScriptCache,
        text: &[u8],
        stays: bool,
    ) -> Result<Script, String> {
        self.apply_flushes(cache);
        let known = self.runtime.scripts_count();
        let script = if stays {
            self.runtime.load(text)
        } else {
            self.runtime.script(text)
        }?;
        if self.runtime.scripts_count() != known || stays {
            cache.put(*script.digest(), text, stays);
        }
        Ok(script)
    }

    /// Drops the compiled scripts if the shared cache was flushed since the last check.
    fn apply_flushes(&mut self, cache: &ScriptCache) {
        let flushes = cache.flushes.load(Ordering::Acquire);
        if self.flushes != flushes {
            self.flushes = flushes;
            self.runtime.flush();
        }
    }

    /// Loads the libraries that have changed since this core's version.
    fn refresh_libraries(&mut self, cache: &ScriptCache) {
        if cache.library_version.load(Ordering::Acquire) != self.library_version {
            let libraries = cache.libraries.lock().expect("the lock is not poisoned");
            match libraries.update(&mut self.runtime, self.library_version) {
                Ok(library_version) => self.library_version = library_version,
                // A running script may hold the memory. The next call retries. Released log filters
                // select this target.
                Err(error) => {
                    tracing::warn!(
                        target: "engine::scripting::host",
                        "cannot load function libraries on this core yet: {error}"
                    )
                }
            }
        }
    }
}

/// The declared flags of a request's script; the defaults if it does not exist. Only a function
/// needs `vm`.
pub(crate) fn declared_flags(
    vm: Option<&mut Vm>,
    cache: &ScriptCache,
    request: &Request,
) -> scripts::Flags {
    let command = COMMANDS_BY_NUMBER[usize::from(request.command)];
    let name = request.args().get(1);
    let flags = if is_function(request) {
        let vm = vm.expect("the caller provides a VM for a function");
        vm.refresh_libraries(cache);
        vm.runtime
            .function(name)
            .map(|function| scripts::Flags {
                declared: true,
                ..function.flags()
            })
            .unwrap_or_default()
    } else if command.properties.action == Action::RunScript(ScriptSource::Digest) {
        // Try this core's scripts first, because the shared cache takes a lock.
        let known = vm
            .and_then(|vm| vm.runtime.find(name))
            .map(|script| script.flags());
        known
            .or_else(|| cache.get(name).map(|text| scripts::Flags::of(&text)))
            .unwrap_or_default()
    } else {
        scripts::Flags::of(name)
    };
    scripts::Flags {
        no_writes: flags.no_writes || command.flags.has(Flags::READONLY),
        ..flags
    }
}
