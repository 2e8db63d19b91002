//! One worker's script runtime: caching, compilation and execution.

use std::rc::Rc;

use foldhash::fast::FixedState;
use wire::ServerError;

use crate::coroutine::{self, Task, TaskKind};
use crate::digest::{Digest, digest_of};
use crate::host::Host;
use crate::library::{self, Code, Function, Header, Libraries, Library, Registered, Restore};
use crate::lua_to_resp;
use crate::run::{self, RunGuard, Step};
use crate::script::{Script, Scripts};
use crate::shebang;
use crate::vm::{Settings, Vm};
use crate::wasm::{self, WasmMemory, WasmRun};

/// The arguments of a script or function call.
#[derive(Clone, Copy, Debug)]
pub struct Call<'a> {
    /// `KEYS`, or a function's first argument.
    pub keys: &'a [&'a [u8]],
    /// `ARGV`, or a function's second argument.
    pub args: &'a [&'a [u8]],
    /// Whether to encode the result in RESP3.
    pub resp3: bool,
}

/// Everything that one worker needs to run scripts. See the crate documentation for usage.
pub struct Runtime {
    vm: Rc<Vm>,
    scripts: Scripts<FixedState>,
    libraries: Libraries,
    wasm_memory: WasmMemory,
}

impl Runtime {
    /// Creates an empty runtime, which takes about 100 KiB and 0.1 ms. `seed` seeds the script
    /// cache's hasher and `math.random`.
    pub fn new(settings: &Settings, seed: u64) -> Runtime {
        Runtime {
            vm: Vm::new(settings, seed),
            scripts: Scripts::new(settings.scripts_max, FixedState::with_seed(seed)),
            libraries: Libraries::default(),
            wasm_memory: WasmMemory::new(settings.memory_bytes_max),
        }
    }

    /// Returns the script for an `EVAL`, compiling it if it is not cached. The error is a reply
    /// line without its `-`.
    #[inline]
    pub fn script(&mut self, text: &[u8]) -> Result<Script, String> {
        match self.scripts.by_text(text) {
            Some(script) => Ok(script),
            None => self.compile_and_cache(text),
        }
    }

    /// `SCRIPT LOAD`: like [`script`](Runtime::script), but the script stays cached until
    /// [`flush`](Runtime::flush).
    pub fn load(&mut self, text: &[u8]) -> Result<Script, String> {
        let script = self.script(text)?;
        self.scripts.retain(&script);
        Ok(script)
    }

    /// Looks up a script by its case-insensitive digest, for `EVALSHA` and `SCRIPT EXISTS`.
    #[inline]
    pub fn find(&mut self, digest: &[u8]) -> Option<Script> {
        let digest = Digest::try_from(digest)
            .ok()?
            .map(|digit| digit.to_ascii_lowercase());
        self.scripts.by_digest(&digest)
    }

    /// `SCRIPT FLUSH`. Running scripts continue, and existing handles stay usable.
    pub fn flush(&mut self) {
        for script in self.scripts.clear() {
            self.release_function(&script);
        }
    }

    /// Runs a script until it finishes or suspends.
    ///
    /// Its reply or error is appended to `reply` when it finishes. Nothing is appended when it
    /// suspends.
    pub fn run(
        &mut self,
        script: &Script,
        call: Call<'_>,
        host: &mut dyn Host,
        reply: &mut Vec<u8>,
    ) -> Step {
        let body = &*script.0;
        let cached = body.function.get().filter(|_| !body.busy.get());
        let function = match cached.map_or_else(|| self.compile(script.text()), Ok) {
            Ok(function) => function,
            Err(error) => {
                reply.push(b'-');
                lua_to_resp::write_text(reply, error.as_bytes());
                reply.extend_from_slice(b"\r\n");
                return Step::Done;
            }
        };
        // If another run of this script is suspended, this one uses a separate Lua function, so
        // that it has its own globals.
        let guard = RunGuard::Script {
            script: script.clone(),
            extra: cached.is_none().then_some(function),
        };
        if cached.is_some() {
            body.busy.set(true);
        }
        let task = Task {
            function,
            name: &raw const body.digest[..],
            keys: coroutine::erase_lifetime(call.keys),
            args: coroutine::erase_lifetime(call.args),
            kind: TaskKind::Script,
            client_resp3: call.resp3,
        };
        run::start(&self.vm, task, guard, host, reply)
    }

    /// Looks up a function for `FCALL`.
    #[inline]
    pub fn function(&self, name: &[u8]) -> Option<Function> {
        self.libraries.function(name)
    }

    /// Starts a function, as [`run`](Runtime::run) starts a script.
    pub fn call(
        &mut self,
        function: &Function,
        call: Call<'_>,
        host: &mut dyn Host,
        reply: &mut Vec<u8>,
    ) -> Step {
        let number = match &function.0.code {
            _ if function.0.is_deleted.get() => {
                reply.extend_from_slice(b"-ERR Function not found\r\n");
                return Step::Done;
            }
            Code::Wasm(function) => {
                return Step::of_wasm(WasmRun::start(function, call, host, reply));
            }
            Code::Lua(number) => *number,
        };
        let task = Task {
            function: number,
            name: &raw const *function.0.name,
            keys: coroutine::erase_lifetime(call.keys),
            args: coroutine::erase_lifetime(call.args),
            kind: TaskKind::Function,
            client_resp3: call.resp3,
        };
        run::start(
            &self.vm,
            task,
            RunGuard::Function(function.clone()),
            host,
            reply,
        )
    }

    /// Limits the CPU time of the libraries that `load` loads. That is not repeatable, so it is
    /// only for libraries that have yet to be accepted.
    pub fn with_time_limit<T>(&mut self, load: impl FnOnce(&mut Runtime) -> T) -> T {
        self.vm.clone().with_time_limit(|| load(self))
    }

    /// `FUNCTION LOAD`. Returns the library's name. The error is a reply line without its `-`. The
    /// host is used only for logging.
    pub fn library_load(
        &mut self,
        code: &[u8],
        replace: bool,
        host: &mut dyn Host,
    ) -> Result<Vec<u8>, String> {
        self.library_add(code, replace, host)
            .map_err(|error| format!("ERR {error}"))
    }

    fn library_add(
        &mut self,
        code: &[u8],
        replace: bool,
        host: &mut dyn Host,
    ) -> Result<Vec<u8>, String> {
        let Header {
            name,
            options,
            body,
        } = library::parse_header(code)?;
        if !replace && self.libraries.contains(name) {
            let name = &String::from_utf8_lossy(name);
            return Err(ServerError::LibraryExists { name }.message());
        }
        let registered = if Library::is_wasm(code) {
            wasm::register(name, &options, &body[1..], &self.wasm_memory)
        } else {
            self.register(body, host)
        }?;
        if let Some(name_conflict) = self.libraries.name_conflict(&registered, name) {
            let error = format!(
                "Function {} already exists",
                String::from_utf8_lossy(name_conflict)
            );
            self.release_all(&registered);
            return Err(error);
        }
        self.library_delete(name);
        self.libraries.insert(name, code, registered);
        Ok(name.to_vec())
    }

    /// `FUNCTION DELETE`. Returns whether the library existed. Its running functions continue.
    pub fn library_delete(&mut self, name: &[u8]) -> bool {
        let functions = self.libraries.remove(name);
        functions
            .iter()
            .flatten()
            .for_each(|function| self.vm.unref(*function));
        functions.is_some()
    }

    /// `FUNCTION FLUSH`
    pub fn libraries_flush(&mut self) {
        let names: Vec<Vec<u8>> = self.libraries().map(|(name, _)| name.to_vec()).collect();
        for name in names {
            self.library_delete(&name);
        }
    }

    /// `FUNCTION RESTORE`: loads libraries from their sources, all or none. Errors are as in
    /// [`library_load`](Runtime::library_load).
    pub fn libraries_restore(
        &mut self,
        codes: &[&[u8]],
        restore: Restore,
        host: &mut dyn Host,
    ) -> Result<(), String> {
        let mut restored = Libraries::default();
        let before = std::mem::take(&mut self.libraries);
        let loaded = codes
            .iter()
            .try_for_each(|code| self.library_add(code, false, host).map(drop));
        std::mem::swap(&mut restored, &mut self.libraries);
        self.libraries = before;
        let checked = loaded.and_then(|()| self.libraries.check_merge(&restored, restore));
        let (removed, error) = match checked {
            Ok(()) => (self.libraries.merge(restored, restore), None),
            Err(error) => (restored.clear(), Some(error)),
        };
        removed.iter().for_each(|function| self.vm.unref(*function));
        error.map_or(Ok(()), |error| Err(format!("ERR {error}")))
    }

    /// Every library with its name, sorted by name, for `FUNCTION LIST` and `FUNCTION DUMP`.
    pub fn libraries(&self) -> impl Iterator<Item = (&[u8], &Library)> {
        self.libraries.iter()
    }

    /// The total size of all library sources, in bytes.
    pub fn libraries_bytes(&self) -> usize {
        self.libraries.code_bytes()
    }

    /// Runs a library's source and returns the functions it registers.
    fn register(&self, text: &[u8], host: &mut dyn Host) -> Result<Vec<Registered>, String> {
        let chunk = self
            .vm
            .compile(text, b"@user_function")
            .map_err(|message| format!("Error compiling function: {message}"))?;
        let task = Task {
            function: chunk,
            name: &[],
            keys: &[],
            args: &[],
            kind: TaskKind::Library,
            client_resp3: false,
        };
        self.vm.switch_library_globals(true);
        let result = run::load(&self.vm, task, host);
        self.vm.switch_library_globals(false);
        self.vm.unref(chunk);
        let (registered, error) = result;
        let error = error.map(|error| format!("Error registering functions: {error}"));
        let error = error.or_else(|| {
            registered
                .is_empty()
                .then(|| "No functions registered".to_string())
        });
        match error {
            None => Ok(registered),
            Some(error) => {
                self.release_all(&registered);
                Err(error)
            }
        }
    }

    fn release_all(&self, registered: &[Registered]) {
        registered
            .iter()
            .filter_map(|registered| registered.code.lua_reference())
            .for_each(|function| self.vm.unref(function));
    }

    /// Bytes allocated by Lua and by WebAssembly instances.
    pub fn memory_used_bytes(&self) -> usize {
        self.vm.memory_used_bytes() + self.wasm_memory.used_bytes()
    }

    /// Number of cached scripts.
    pub fn scripts_count(&self) -> usize {
        self.scripts.len()
    }

    /// Memory used by the cached sources, in bytes. Visits every script.
    pub fn scripts_bytes(&self) -> usize {
        self.scripts.bytes()
    }

    #[inline(never)]
    fn compile_and_cache(&mut self, text: &[u8]) -> Result<Script, String> {
        let (flags, _) = shebang::read(text)?;
        let function = self.compile(text)?;
        let (script, removed) = self.scripts.insert(text, digest_of(text), flags, function);
        if let Some(removed) = removed {
            self.release_function(&removed);
        }
        Ok(script)
    }

    /// Compiles a script and returns its function's registry reference.
    fn compile(&self, text: &[u8]) -> Result<i32, String> {
        let (_, from) = shebang::read(text)?;
        self.vm
            .with_time_limit(|| self.vm.compile(&text[from..], b"@user_script"))
            .map_err(|message| format!("ERR Error compiling script (new function): {message}"))
    }

    fn release_function(&self, script: &Script) {
        if let Some(function) = script.0.function.take() {
            self.vm.unref(function);
        }
    }
}
