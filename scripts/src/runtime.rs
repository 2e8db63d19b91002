//! One core's scripts: known, compiled, run.

use std::rc::Rc;

use foldhash::fast::FixedState;

use crate::coroutine::{self, Task, TaskKind};
use crate::digest::{Digest, digest_of};
use crate::host::Host;
use crate::library::{self, Function, Libraries, Library, Registered, Restore};
use crate::lua_to_resp;
use crate::run::{self, Hold, Step};
use crate::script::{Script, Scripts};
use crate::shebang;
use crate::vm::{Settings, Vm};

/// What a script is called with.
#[derive(Clone, Copy, Debug)]
pub struct Call<'a> {
    /// `KEYS`, or a function's first argument.
    pub keys: &'a [&'a [u8]],
    /// `ARGV`, or a function's second argument.
    pub args: &'a [&'a [u8]],
    /// Whether the client speaks RESP3: in what the result is written.
    pub resp3: bool,
}

/// Everything that one core needs to run scripts. See the head of this crate for its use.
pub struct Runtime {
    machine: Rc<Vm>,
    scripts: Scripts<FixedState>,
    libraries: Libraries,
}

impl Runtime {
    /// An empty runtime. Takes about 100 KiB and 0.1 ms. `seed` varies an index and what scripts draw.
    pub fn new(settings: &Settings, seed: u64) -> Runtime {
        Runtime {
            machine: Vm::new(settings, seed),
            scripts: Scripts::new(settings.scripts_max, FixedState::with_seed(seed)),
            libraries: Libraries::default(),
        }
    }

    /// The script of an `EVAL`: known, or compiled now. The error is a reply's line without its `-`.
    #[inline]
    pub fn script(&mut self, text: &[u8]) -> Result<Script, String> {
        match self.scripts.by_text(text) {
            Some(script) => Ok(script),
            None => self.learn(text),
        }
    }

    /// `SCRIPT LOAD`: as [`script`](Runtime::script), and it is kept until [`flush`](Runtime::flush).
    pub fn load(&mut self, text: &[u8]) -> Result<Script, String> {
        let script = self.script(text)?;
        self.scripts.retain(&script);
        Ok(script)
    }

    /// The script of an `EVALSHA` or `SCRIPT EXISTS`, by its digest in letters of either case.
    #[inline]
    pub fn find(&mut self, digest: &[u8]) -> Option<Script> {
        let digest = Digest::try_from(digest).ok()?.map(|digit| digit.to_ascii_lowercase());
        self.scripts.by_digest(&digest)
    }

    /// `SCRIPT FLUSH`. A script that runs, or is held, goes on.
    pub fn flush(&mut self) {
        for script in self.scripts.clear() {
            self.forget(&script);
        }
    }

    /// Starts a script and lets it go on until it ends or wants to wait.
    ///
    /// Its reply, or the error that ended it, is appended to `reply`; nothing is while it waits.
    pub fn run(&mut self, script: &Script, call: Call<'_>, host: &mut dyn Host, reply: &mut Vec<u8>) -> Step {
        let body = &*script.0;
        let known = body.function.get().filter(|_| !body.busy.get());
        let function = match known.map_or_else(|| self.compile(script.text()), Ok) {
            Ok(function) => function,
            Err(error) => {
                reply.push(b'-');
                lua_to_resp::write_text(reply, error.as_bytes());
                reply.extend_from_slice(b"\r\n");
                return Step::Done;
            }
        };
        // A second run beside one that waits has a function of its own, for its own globals.
        let hold = Hold::Script { script: script.clone(), extra: known.is_none().then_some(function) };
        if known.is_some() {
            body.busy.set(true);
        }
        let task = Task {
            function,
            name: &raw const body.digest[..],
            keys: coroutine::lend(call.keys),
            args: coroutine::lend(call.args),
            kind: TaskKind::Script,
            client_resp3: call.resp3,
        };
        run::start(&self.machine, task, hold, host, reply)
    }

    /// The function of an `FCALL`.
    #[inline]
    pub fn function(&self, name: &[u8]) -> Option<Function> {
        self.libraries.function(name)
    }

    /// Starts a function, as [`run`](Runtime::run) starts a script.
    pub fn call(&mut self, function: &Function, call: Call<'_>, host: &mut dyn Host, reply: &mut Vec<u8>) -> Step {
        let Some(number) = function.0.function.get() else {
            reply.extend_from_slice(b"-ERR Function not found\r\n");
            return Step::Done;
        };
        let task = Task {
            function: number,
            name: &raw const *function.0.name,
            keys: coroutine::lend(call.keys),
            args: coroutine::lend(call.args),
            kind: TaskKind::Function,
            client_resp3: call.resp3,
        };
        run::start(&self.machine, task, Hold::Function(function.clone()), host, reply)
    }

    /// `FUNCTION LOAD`: answers the library's name. The error is a reply's line without its `-`. Of the host it uses the log alone.
    pub fn library_load(&mut self, code: &[u8], replace: bool, host: &mut dyn Host) -> Result<Vec<u8>, String> {
        self.library_add(code, replace, host).map_err(|error| format!("ERR {error}"))
    }

    fn library_add(&mut self, code: &[u8], replace: bool, host: &mut dyn Host) -> Result<Vec<u8>, String> {
        let (name, text) = library::read_head(code)?;
        if !replace && self.libraries.contains(name) {
            return Err(format!("Library '{}' already exists", String::from_utf8_lossy(name)));
        }
        let registered = self.register(text, host)?;
        if let Some(taken) = self.libraries.taken(&registered, name) {
            let error = format!("Function {} already exists", String::from_utf8_lossy(taken));
            registered.iter().for_each(|registered| self.machine.forget(registered.function));
            return Err(error);
        }
        self.library_delete(name);
        self.libraries.insert(name, code, registered);
        Ok(name.to_vec())
    }

    /// `FUNCTION DELETE`: whether there was such a library. A function of it that runs goes on.
    pub fn library_delete(&mut self, name: &[u8]) -> bool {
        let functions = self.libraries.remove(name);
        functions.iter().flatten().for_each(|function| self.machine.forget(*function));
        functions.is_some()
    }

    /// `FUNCTION FLUSH`
    pub fn libraries_flush(&mut self) {
        let names: Vec<Vec<u8>> = self.libraries().map(|(name, _)| name.to_vec()).collect();
        for name in names {
            self.library_delete(&name);
        }
    }

    /// `FUNCTION RESTORE`: loads libraries from their sources, all or none. Errors are as in [`library_load`](Runtime::library_load).
    pub fn libraries_restore(&mut self, codes: &[&[u8]], restore: Restore, host: &mut dyn Host) -> Result<(), String> {
        let mut restored = Libraries::default();
        let before = std::mem::take(&mut self.libraries);
        let loaded = codes.iter().try_for_each(|code| self.library_add(code, false, host).map(drop));
        std::mem::swap(&mut restored, &mut self.libraries);
        self.libraries = before;
        let joined = loaded.and_then(|()| self.libraries.check_join(&restored, restore));
        let (gone, error) = match joined {
            Ok(()) => (self.libraries.join(restored, restore), None),
            Err(error) => (restored.clear(), Some(error)),
        };
        gone.iter().for_each(|function| self.machine.forget(*function));
        error.map_or(Ok(()), |error| Err(format!("ERR {error}")))
    }

    /// `FUNCTION LIST` and `FUNCTION DUMP`: every library with its name, in the order of names.
    pub fn libraries(&self) -> impl Iterator<Item = (&[u8], &Library)> {
        self.libraries.iter()
    }

    /// The total size of all library sources, in bytes.
    pub fn libraries_bytes(&self) -> usize {
        self.libraries.code_bytes()
    }

    /// Runs a library's text and answers what it registers.
    fn register(&self, text: &[u8], host: &mut dyn Host) -> Result<Vec<Registered>, String> {
        let chunk = self.machine.compile(text, b"@user_function").map_err(|message| format!("Error compiling function: {message}"))?;
        let task = Task { function: chunk, name: &[], keys: &[], args: &[], kind: TaskKind::Library, client_resp3: false };
        self.machine.switch_library_globals(true);
        let result = run::load(&self.machine, task, host);
        self.machine.switch_library_globals(false);
        self.machine.forget(chunk);
        let (registered, error) = result;
        let error = error.map(|error| format!("Error registering functions: {error}"));
        let error = error.or_else(|| registered.is_empty().then(|| "No functions registered".to_string()));
        match error {
            None => Ok(registered),
            Some(error) => {
                registered.iter().for_each(|registered| self.machine.forget(registered.function));
                Err(error)
            }
        }
    }

    /// What Lua holds, in bytes.
    pub fn memory_used_bytes(&self) -> usize {
        self.machine.memory_used_bytes()
    }

    /// How many scripts are known.
    pub fn scripts_count(&self) -> usize {
        self.scripts.len()
    }

    /// What their texts take, in bytes. Looks at each.
    pub fn scripts_bytes(&self) -> usize {
        self.scripts.bytes()
    }

    #[inline(never)]
    fn learn(&mut self, text: &[u8]) -> Result<Script, String> {
        let (flags, _) = shebang::read(text)?;
        let function = self.compile(text)?;
        let (script, gone) = self.scripts.insert(text, digest_of(text), flags, function);
        if let Some(gone) = gone {
            self.forget(&gone);
        }
        Ok(script)
    }

    /// Compiles a script and answers where the registry has its function.
    fn compile(&self, text: &[u8]) -> Result<i32, String> {
        let (_, from) = shebang::read(text)?;
        self.machine
            .compile(&text[from..], b"@user_script")
            .map_err(|message| format!("ERR Error compiling script (new function): {message}"))
    }

    fn forget(&self, script: &Script) {
        if let Some(function) = script.0.function.take() {
            self.machine.forget(function);
        }
    }
}
