//! Function libraries in WebAssembly: `#!wasm name=LIBRARY [FLAG=FUNCTION,...]...`, a newline, and
//! a module.
//!
//! Each export without parameters and results is a function, unless its name starts with `_`. A
//! library keeps one idle instance.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use plugins::{Budget, Error, Flow, Instance, Module, Progress};

use crate::host::{Answer, Host, Level, Pulse};
use crate::library::{Code, Registered, check_name};
use crate::lua_to_resp::write_text;
use crate::runtime::Call;
use crate::shebang::Flags;

const FUNCTIONS_MAX: usize = 1024;

/// The memory of all instances of one runtime.
#[derive(Clone, Debug)]
pub(crate) struct WasmMemory {
    used_bytes: Arc<AtomicUsize>,
    bytes_max: usize,
}

impl WasmMemory {
    pub(crate) fn new(bytes_max: usize) -> WasmMemory {
        WasmMemory {
            used_bytes: Arc::default(),
            bytes_max,
        }
    }

    pub(crate) fn used_bytes(&self) -> usize {
        self.used_bytes.load(Relaxed)
    }

    /// Idle instances may hold only half, so that they never keep a call from running.
    fn has_idle_capacity(&self) -> bool {
        self.used_bytes() <= self.bytes_max / 2
    }
}

impl Budget for WasmMemory {
    fn try_take(&self, bytes: usize) -> bool {
        self.used_bytes
            .try_update(Relaxed, Relaxed, |used| {
                Some(used + bytes).filter(|used| *used <= self.bytes_max)
            })
            .is_ok()
    }

    fn release(&self, bytes: usize) {
        self.used_bytes.fetch_sub(bytes, Relaxed);
    }
}

struct WasmLibrary {
    name: String,
    module: Module,
    memory: WasmMemory,
    idle: Cell<Option<Box<Instance>>>,
}

impl WasmLibrary {
    fn instance(&self) -> Result<Box<Instance>, Error> {
        self.idle.take().map_or_else(
            || Instance::new(&self.module, Box::new(self.memory.clone())).map(Box::new),
            Ok,
        )
    }
}

/// One export of a library.
pub(crate) struct WasmFunction {
    library: Rc<WasmLibrary>,
    export: String,
}

impl std::fmt::Debug for WasmFunction {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "{}.{}", self.library.name, self.export)
    }
}

/// Compiles a library, and checks that it links and initializes. `options` are the other words of
/// its first line.
pub(crate) fn register(
    name: &[u8],
    options: &[&[u8]],
    source: &[u8],
    memory: &WasmMemory,
) -> Result<Vec<Registered>, String> {
    let module = Module::compile(source).map_err(|error| error.to_string())?;
    let library = Rc::new(WasmLibrary {
        name: name.escape_ascii().to_string(),
        module,
        memory: memory.clone(),
        idle: Cell::new(None),
    });
    library.instance().map_err(|error| error.to_string())?;
    let mut functions: Vec<Registered> = Vec::new();
    for export in library
        .module
        .exports()
        .filter(|export| export.params.is_empty() && export.results.is_empty())
    {
        let name = export.name.as_bytes();
        if name.starts_with(b"_") {
            continue;
        } else if check_name(name).is_err() {
            return Err(format!(
                "Function names can only contain letters, numbers, or underscores(_): {}",
                name.escape_ascii()
            ));
        } else if functions
            .iter()
            .any(|function| function.name.eq_ignore_ascii_case(name))
        {
            return Err(format!(
                "Function {} already exists in the library",
                export.name
            ));
        } else if functions.len() == FUNCTIONS_MAX {
            return Err(format!(
                "A WebAssembly library has at most {FUNCTIONS_MAX} functions"
            ));
        }
        let code = Code::Wasm(Rc::new(WasmFunction {
            library: library.clone(),
            export: export.name.clone(),
        }));
        functions.push(Registered {
            name: name.into(),
            description: None,
            flags: Flags::default(),
            code,
        });
    }
    if functions.is_empty() {
        return Err(
            "No functions registered: the module exports no function without parameters and results"
                .to_owned(),
        );
    }
    options
        .iter()
        .try_for_each(|option| set_flag(&mut functions, option))
        .map(|()| functions)
}

/// Applies an option such as `no-writes=peek,count`.
fn set_flag(functions: &mut [Registered], option: &[u8]) -> Result<(), String> {
    let invalid = || format!("Invalid metadata value given: {}", option.escape_ascii());
    let (flag, names) = str::from_utf8(option)
        .ok()
        .and_then(|option| option.split_once('='))
        .ok_or_else(invalid)?;
    if !Flags::default().set(flag.as_bytes()) {
        return Err(format!(
            "{}; expected a flag and its functions, such as no-writes=peek,count",
            invalid()
        ));
    }
    for name in names.split(',') {
        let function = functions
            .iter_mut()
            .find(|function| *function.name == *name.as_bytes());
        let function = function.ok_or_else(|| {
            format!(
                "{}; the library has no function {}",
                invalid(),
                name.escape_debug()
            )
        })?;
        function.flags.set(flag.as_bytes());
    }
    Ok(())
}

/// A call in progress.
pub(crate) struct WasmRun {
    function: Rc<WasmFunction>,
    instance: Box<Instance>,
    resp3: bool,
    pub(crate) is_killed: bool,
}

impl WasmRun {
    /// Returns `None` if the call has ended and its reply is written.
    pub(crate) fn start(
        function: &Rc<WasmFunction>,
        call: Call<'_>,
        host: &mut dyn Host,
        reply: &mut Vec<u8>,
    ) -> Option<WasmRun> {
        let started = function.library.instance().and_then(|mut instance| {
            let inputs = call.keys.iter().chain(call.args).copied().map(Some);
            instance
                .start(
                    &function.export,
                    Vec::new(),
                    inputs,
                    call.keys.len(),
                    call.resp3,
                )
                .map(|()| instance)
        });
        let instance = started
            .inspect_err(|error| write_error(function, error, reply))
            .ok()?;
        WasmRun {
            function: function.clone(),
            instance,
            resp3: call.resp3,
            is_killed: false,
        }
        .resume(host, reply)
    }

    /// Returns `None` if the call has ended and its reply is written.
    pub(crate) fn resume(mut self, host: &mut dyn Host, reply: &mut Vec<u8>) -> Option<WasmRun> {
        match if self.is_killed {
            Err(Error::Stopped)
        } else {
            self.instance.run(&mut Adapter(host, &self.function))
        } {
            Ok(Progress::Suspended) => return Some(self),
            Ok(Progress::Finished) => reply.extend_from_slice(match self.instance.reply() {
                [] if self.resp3 => b"_\r\n",
                [] => b"$-1\r\n",
                value => value,
            }),
            Err(error) => write_error(&self.function, &error, reply),
        }
        let library = &self.function.library;
        for (kind, name, value) in self.instance.metrics().drain() {
            host.report_metric(&library.name, kind, name, value);
        }
        library.idle.set(
            self.instance
                .recycle()
                .filter(|_| library.memory.has_idle_capacity()),
        );
        None
    }
}

fn write_error(function: &WasmFunction, error: &Error, reply: &mut Vec<u8>) {
    let is_code =
        |word: &str| word.len() >= 3 && word.bytes().all(|byte| byte.is_ascii_uppercase());
    let text = match error {
        Error::Failed(message)
            if message
                .split_once(' ')
                .is_some_and(|(code, _)| is_code(code)) =>
        {
            message.clone()
        }
        Error::Failed(message) => format!("ERR {message}"),
        Error::Stopped => "ERR Script killed by user with SCRIPT KILL...".to_owned(),
        error => format!("ERR {error}, in function {}", function.export),
    };
    reply.push(b'-');
    write_text(reply, text.as_bytes());
    reply.extend_from_slice(b"\r\n");
}

struct Adapter<'a>(&'a mut dyn Host, &'a WasmFunction);

impl plugins::Host for Adapter<'_> {
    fn call(&mut self, args: &[&[u8]], reply: &mut Vec<u8>) -> Flow {
        match self.0.call(args, false, reply) {
            Answer::Done => Flow::Continue,
            Answer::Later => Flow::Suspend,
            Answer::Kill => Flow::Stop,
        }
    }

    fn log(&mut self, message: &[u8]) {
        self.0.log(
            Level::Notice,
            &[format!("{:?}: ", self.1).as_bytes(), message].concat(),
        );
    }

    fn clock_seconds(&mut self) -> f64 {
        self.0.clock_seconds()
    }

    fn pulse(&mut self) -> Flow {
        match self.0.pulse() {
            Pulse::Go => Flow::Continue,
            Pulse::Suspend => Flow::Suspend,
            Pulse::Kill => Flow::Stop,
        }
    }
}
