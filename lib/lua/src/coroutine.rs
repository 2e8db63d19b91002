//! Stackful coroutines that let a running script yield to the event loop.
//!
//! Lua 5.1 cannot yield inside `pcall`, `table.sort` or a metamethod, so each script runs on its
//! own C stack and Lua thread. Coroutines are pooled: creating one takes microseconds, while
//! switching to one takes nanoseconds.
//!
//! Invariant: a suspended coroutine is always resumed until its script ends. [`Run`](crate::Run)
//! enforces this.

use std::cell::{Cell, UnsafeCell};
use std::ptr::NonNull;

use corosensei::stack::DefaultStack;
use corosensei::{Coroutine, CoroutineResult, Yielder};

use crate::field::{self, Field};
use crate::host::{Answer, Host, Pulse};
use crate::json::JsonSettings;
use crate::library::Registered;
use crate::lua::{GLOBALS, Kind, Location, Lua, Outcome, REGISTRY, upvalue};
use crate::lua_to_resp::{self, EncodeOptions};
use crate::memory::LARGE_BYTES_MIN;
use crate::number::NumberText;
use crate::pattern::Choice;
use crate::random::Random;
use crate::sandbox;
use crate::vm::Vm;

/// Virtual size of a C stack. Only touched pages use memory. Lua allows 200 nested C calls, and the
/// largest frame is that of a library function with Lua's 8 KiB buffer, which comes to 2 MiB
/// including overhead.
const STACK_BYTES: usize = 4 << 20;

/// Maximum buffer capacity that a coroutine retains between runs.
const RETAINED_BUFFER_BYTES_MAX: usize = 1 << 20;

/// Number of Lua instructions between calls to [`Host::pulse`].
pub const PULSE_INSTRUCTIONS: i32 = 10_000;

/// A command can take any time, so there is a checkpoint after this many.
const CHECKPOINT_CALLS: u32 = 16;

/// Garbage that leaves a shorter [interval](crate::memory::Memory::checkpoint_interval) than this
/// would slow down later scripts, and is collected at once.
const COLLECTED_INTERVAL_MAX: i32 = 256;

/// Why a coroutine yielded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Pause {
    /// The script has finished and its reply is written.
    Done,
    /// The script must be resumed later.
    Suspended,
}

/// Whether a resumed coroutine continues or exits. It is passed as the resume argument
/// because the compiler may defer a write to memory that it considers exclusively owned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Signal {
    Continue,
    /// Exit, because the coroutine is being dropped.
    Exit,
}

/// The kind of code to run, which determines how it receives keys and arguments.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TaskKind {
    /// Receives them in the globals `KEYS` and `ARGV`.
    Script,
    /// Receives them as two parameters.
    Function,
    /// Receives none; a library only registers its functions.
    Library,
}

/// Time limit for loading a library, in pulses: about 0.1 s.
const LOAD_PULSES_MAX: u32 = 1_000;

/// The inputs of one script invocation.
#[derive(Clone, Copy)]
pub(crate) struct Task {
    /// Reference to the function in the Lua registry.
    pub(crate) function: i32,
    /// The script's digest or the function's name, for error messages.
    pub(crate) name: *const [u8],
    pub(crate) keys: *const [&'static [u8]],
    pub(crate) args: *const [&'static [u8]],
    pub(crate) kind: TaskKind,
    pub(crate) client_resp3: bool,
}

/// Erases the lifetime of a [`Task`]'s keys or arguments. The caller must keep them alive until the
/// first resume returns.
#[inline]
#[expect(clippy::unnecessary_cast, reason = "it erases a lifetime")]
pub(crate) fn erase_lifetime(argv: &[&[u8]]) -> *const [&'static [u8]] {
    (&raw const *argv) as *const [&'static [u8]]
}

/// A reusable C stack and Lua thread, with the state of the script running on them.
pub(crate) struct ScriptCoroutine {
    vm: *const Vm,
    lua: Cell<Option<Lua>>,
    stack: UnsafeCell<Option<Coroutine<Signal, Pause, ()>>>,
    yielder: Cell<*const Yielder<Signal, Pause>>,
    /// Borrowed only while the coroutine runs.
    host: Cell<Option<NonNull<dyn Host>>>,
    reply: Cell<*mut Vec<u8>>,
    /// Offset of this script's reply in the borrowed buffer.
    reply_start: Cell<usize>,
    task: Cell<Option<Task>>,
    killed: Cell<bool>,
    resp3: Cell<bool>,
    json: Cell<JsonSettings>,
    registered: UnsafeCell<Vec<Registered>>,
    load_pulses: Cell<u32>,
    /// Instructions since the last pulse, as of the last checkpoint.
    instructions: Cell<i32>,
    /// Steps of library functions since the last checkpoint.
    steps: Cell<i32>,
    calls: Cell<u32>,
    /// Created on first use.
    random: Cell<Option<Random>>,
    scratch: UnsafeCell<Vec<u8>>,
    choices: UnsafeCell<Vec<Choice>>,
    argv: UnsafeCell<Vec<&'static [u8]>>,
    numbers: UnsafeCell<Vec<NumberText>>,
    call_reply: UnsafeCell<Vec<u8>>,
}

impl ScriptCoroutine {
    /// Creates an idle coroutine, or returns `None` if out of memory.
    pub(crate) fn create(vm: &Vm) -> Option<CoroutineOwner> {
        let coroutine = CoroutineOwner::new(ScriptCoroutine {
            vm,
            lua: Cell::new(None),
            stack: UnsafeCell::new(None),
            yielder: Cell::new(std::ptr::null()),
            host: Cell::new(None),
            reply: Cell::new(std::ptr::null_mut()),
            reply_start: Cell::new(0),
            task: Cell::new(None),
            killed: Cell::new(false),
            resp3: Cell::new(false),
            json: Cell::new(JsonSettings::new()),
            registered: UnsafeCell::new(Vec::new()),
            load_pulses: Cell::new(0),
            instructions: Cell::new(0),
            steps: Cell::new(0),
            calls: Cell::new(0),
            random: Cell::new(None),
            scratch: UnsafeCell::new(Vec::new()),
            choices: UnsafeCell::new(Vec::new()),
            argv: UnsafeCell::new(Vec::new()),
            numbers: UnsafeCell::new(Vec::new()),
            call_reply: UnsafeCell::new(Vec::new()),
        });
        let stack = DefaultStack::new(STACK_BYTES).ok()?;
        let address: *const ScriptCoroutine = &*coroutine;
        let outcome = vm
            .lua()
            .protect(&mut (&*coroutine, vm), |lua, (coroutine, vm)| {
                coroutine.init_thread(lua, vm)
            });
        if outcome != Outcome::Done {
            vm.lua().set_top(0);
            return None;
        }
        let context = Coroutine::with_stack(stack, move |yielder, mut signal| {
            while signal == Signal::Continue {
                // SAFETY: the owner makes this closure return before it frees the coroutine.
                let coroutine = unsafe { &*address };
                coroutine.yielder.set(yielder);
                coroutine.run();
                signal = yielder.suspend(Pause::Done);
            }
        });
        // SAFETY: nothing else uses the coroutine yet.
        unsafe { *coroutine.stack.get() = Some(context) };
        Some(coroutine)
    }

    /// Creates the Lua thread, with the error handler and the task runner on its stack.
    ///
    /// Everything is built on the VM's main thread, which is in a protected call here, and then
    /// moved to the new thread.
    fn init_thread(&self, lua: Lua, vm: &Vm) {
        let thread = lua.push_thread();
        lua.push_copy(-1);
        lua.add_ref();
        sandbox::push_environment(lua, vm);
        let environment = lua.top() - 1;
        let globals = lua.top();
        lua.push_copy(environment);
        lua.push_pointer(self);
        let names = field::push_names(lua);
        lua.push_function(handle_error, 1 + names);
        lua.push_pointer(self);
        let names = field::push_names(lua);
        lua.push_copy(environment);
        lua.push_copy(globals);
        lua.push_bytes(b"KEYS");
        lua.push_bytes(b"ARGV");
        lua.push_function(run_task, 1 + names + 4);
        lua.move_to(thread, 3);
        // Chunks that a script loads get the same environment.
        thread.insert(1);
        thread.insert(1);
        thread.replace(GLOBALS);
        thread.set_hook(pulse_hook, PULSE_INSTRUCTIONS);
        self.lua.set(Some(thread));
    }

    /// Assigns a task. It starts on the next [`resume`](Self::resume), during which its keys and
    /// arguments must be alive.
    pub(crate) fn prepare(&self, task: Task) {
        self.task.set(Some(task));
        self.killed.set(false);
        self.resp3.set(false);
        self.json.set(JsonSettings::new());
        self.load_pulses.set(0);
        self.instructions.set(0);
        self.steps.set(0);
        self.calls.set(0);
        self.random.set(None);
    }

    /// Marks the script as killed, so that it can only terminate.
    pub(crate) fn kill(&self) {
        self.killed.set(true);
    }

    /// Runs the script until it finishes or suspends. `host` may be `None` only if the script was
    /// killed.
    pub(crate) fn resume(&self, host: Option<&mut dyn Host>, reply: &mut Vec<u8>) -> Pause {
        assert!(
            host.is_some() || self.killed.get(),
            "a script that is not killed needs a host"
        );
        let vm = self.vm();
        vm.enter(self);
        // SAFETY: only the lifetime is erased, and the pointer is cleared below, before the borrow
        // ends.
        self.host.set(host.map(|host| unsafe {
            std::mem::transmute::<NonNull<dyn Host + '_>, NonNull<dyn Host>>(NonNull::from(host))
        }));
        self.reply.set(reply);
        self.reply_start.set(reply.len());
        // SAFETY: code on the coroutine's stack never touches this cell, and `enter` asserts that
        // no coroutine is already running.
        let stack = unsafe { (*self.stack.get()).as_mut() }.expect("the stack is set on creation");
        let pause = match stack.resume(Signal::Continue) {
            CoroutineResult::Yield(pause) => pause,
            CoroutineResult::Return(()) => Pause::Done,
        };
        self.host.set(None);
        self.reply.set(std::ptr::null_mut());
        vm.leave();
        pause
    }

    /// Runs one task on the coroutine's own stack.
    fn run(&self) {
        let lua = self.lua.get().expect("the Lua thread is set on creation");
        let memory = self.vm().memory();
        let interval_before = memory.checkpoint_interval();
        memory.set_running(Some(lua));
        lua.push_copy(2);
        let outcome = lua.protected_call(0, 0, 1);
        memory.set_running(None);
        if matches!(outcome, Outcome::OutOfMemory | Outcome::HandlerFailed) {
            // The error handler did not run to completion, so the location is unknown.
            let what = if outcome == Outcome::OutOfMemory {
                "not enough memory"
            } else {
                "error in error handling"
            };
            self.write_error(
                format!(
                    "ERR Error running script {}, {what}",
                    String::from_utf8_lossy(self.name())
                )
                .as_bytes(),
                None,
            );
        }
        lua.set_top(2);
        let leaves_large_blocks =
            memory.checkpoint_interval() < interval_before.min(COLLECTED_INTERVAL_MAX);
        if outcome == Outcome::OutOfMemory || leaves_large_blocks {
            lua.collect();
        }
        self.scratch();
        // SAFETY: the script has finished, so none of its calls borrows these buffers.
        let (argv, call_reply) = unsafe { (&mut *self.argv.get(), &mut *self.call_reply.get()) };
        argv.clear();
        if call_reply.capacity() > RETAINED_BUFFER_BYTES_MAX {
            *call_reply = Vec::new();
        }
    }

    /// The coroutine on which a library function is running.
    #[inline]
    pub(crate) fn of<'a>(lua: Lua) -> &'a ScriptCoroutine {
        Vm::of(lua).script()
    }

    /// Whether this is the thread on which it starts its scripts.
    pub(crate) fn owns(&self, thread: Lua) -> bool {
        self.lua.get() == Some(thread)
    }

    /// The coroutine that the running function's first upvalue points to.
    fn of_upvalue<'a>(lua: Lua) -> &'a ScriptCoroutine {
        // SAFETY: the calling functions are created only in `init_thread`, with a pointer to a
        // coroutine that outlives any use of its Lua thread.
        unsafe { &*lua.pointer::<ScriptCoroutine>(upvalue(1)) }
    }

    fn vm(&self) -> &Vm {
        // SAFETY: the VM outlives its coroutines: it owns the idle ones, and a `Run` holds the VM
        // along with its coroutine.
        unsafe { &*self.vm }
    }

    fn task(&self) -> Task {
        self.task.get().expect("a running coroutine has a task")
    }

    fn name(&self) -> &[u8] {
        // SAFETY: the caller that runs a script keeps its name alive until the script finishes.
        unsafe { &*self.task().name }
    }

    /// The client's reply buffer.
    #[expect(
        clippy::mut_from_ref,
        reason = "the buffer is borrowed while the coroutine runs, and uses of it never overlap"
    )]
    fn reply(&self) -> &mut Vec<u8> {
        // SAFETY: set by `resume`, whose borrow lasts as long as the coroutine runs.
        unsafe { &mut *self.reply.get() }
    }

    /// Replaces any partial reply with an error.
    fn write_error(&self, text: &[u8], location: Option<&Location>) {
        let reply = self.reply();
        reply.truncate(self.reply_start.get());
        reply.push(b'-');
        lua_to_resp::write_text(reply, lua_to_resp::without_line_end(text));
        if let Some(location) = location {
            reply.extend_from_slice(b" script: ");
            reply.extend_from_slice(self.name());
            reply.extend_from_slice(b", on ");
            lua_to_resp::write_text(reply, location.source());
            reply.push(b':');
            reply.extend_from_slice(location.line.to_string().as_bytes());
            reply.push(b'.');
        }
        reply.extend_from_slice(b"\r\n");
    }

    // Helpers for the functions that scripts can call.

    /// The host, or `None` while a dropped script is being terminated.
    #[expect(
        clippy::mut_from_ref,
        reason = "the host is borrowed while the coroutine runs, and uses of it never overlap"
    )]
    pub(crate) fn host(&self) -> Option<&mut dyn Host> {
        // SAFETY: set by `resume`, whose borrow lasts as long as the coroutine runs.
        self.host.get().map(|host| unsafe { &mut *host.as_ptr() })
    }

    pub(crate) fn is_killed(&self) -> bool {
        self.killed.get()
    }

    /// Yields until the script is resumed.
    fn suspend(&self) {
        let memory = self.vm().memory();
        let thread = memory.set_running(None);
        // SAFETY: set when the coroutine started, and valid as long as its stack, on which this
        // code runs.
        unsafe { &*self.yielder.get() }.suspend(Pause::Suspended);
        memory.set_running(thread);
    }

    /// Counts one step of a library function's loop, which may take as long as an instruction.
    /// Like [`checkpoint`](Self::checkpoint), it may suspend or raise.
    #[inline]
    pub(crate) fn step(&self, lua: Lua) {
        let steps = self.steps.get() + 1;
        self.steps.set(steps);
        if steps >= self.vm().memory().checkpoint_interval() {
            self.steps.set(0);
            self.checkpoint(lua, steps);
        }
    }

    /// Counts work that took as long as this many instructions. If a pulse is due, the host may
    /// suspend the script. Raises if the script is killed.
    #[inline(never)]
    pub(crate) fn checkpoint(&self, lua: Lua, instructions: i32) {
        let instructions = self.instructions.get() + instructions;
        self.instructions.set(instructions % PULSE_INSTRUCTIONS);
        if instructions >= PULSE_INSTRUCTIONS
            || self.is_killed()
            || self.vm().is_past_deadline()
            || self.host().is_none_or(Host::is_overdue)
        {
            self.pulse(lua);
        }
    }

    /// Asks the host whether to continue, suspend or kill the script.
    fn pulse(&self, lua: Lua) {
        self.vm().tune_gc(lua);
        if self.is_loading() {
            self.load_pulses.update(|pulses| pulses + 1);
            if self.load_pulses.get() > LOAD_PULSES_MAX || self.vm().is_past_deadline() {
                self.kill();
            }
        }
        while !self.is_killed() {
            if self.is_loading() {
                return;
            }
            match self.host().map_or(Pulse::Kill, |host| host.pulse()) {
                Pulse::Go => return,
                Pulse::Suspend => self.suspend(),
                Pulse::Kill => self.kill(),
            }
        }
        raise_killed(lua)
    }

    /// Clears and returns a buffer. The caller may reach checkpoints while using it, but must not
    /// run Lua code.
    #[expect(clippy::mut_from_ref, reason = "see above")]
    pub(crate) fn scratch(&self) -> &mut Vec<u8> {
        // SAFETY: only one function of this script uses it at a time, and no other can start before
        // that one finishes.
        let scratch = unsafe { &mut *self.scratch.get() };
        // The allocator has not seen that work if its result was too large for Lua.
        if scratch.len() >= LARGE_BYTES_MIN {
            self.vm().memory().interrupt();
        }
        if scratch.capacity() > RETAINED_BUFFER_BYTES_MAX {
            *scratch = Vec::new();
        }
        scratch.clear();
        scratch
    }

    /// Like [`scratch`](Self::scratch), for the backtracking of a pattern.
    #[inline]
    #[expect(clippy::mut_from_ref, reason = "see above")]
    pub(crate) fn choices(&self) -> &mut Vec<Choice> {
        // SAFETY: as for `scratch`.
        let choices = unsafe { &mut *self.choices.get() };
        choices.clear();
        choices
    }

    /// The next number for `math.random`, in `[0, 1)`.
    pub(crate) fn next_random(&self) -> f64 {
        let mut random = self.random.get().unwrap_or_else(|| self.vm().new_random());
        let sample = random.next();
        self.random.set(Some(random));
        sample
    }

    /// `math.randomseed`
    pub(crate) fn seed(&self, seed: i32) {
        self.random.set(Some(Random::new(seed)));
    }

    /// Runs a command and returns its reply. Raises if the script is killed.
    #[inline]
    pub(crate) fn call(&self, lua: Lua, argv: &[&[u8]]) -> &[u8] {
        self.calls.update(|calls| calls.wrapping_add(1));
        if self.calls.get().is_multiple_of(CHECKPOINT_CALLS) {
            self.checkpoint(lua, 0);
        }
        // SAFETY: calls never overlap: a host never runs this coroutine, and the reply is converted
        // before the script continues.
        let call_reply = unsafe { &mut *self.call_reply.get() };
        loop {
            call_reply.clear();
            match self.host().map_or(Answer::Kill, |host| {
                host.call(argv, self.resp3.get(), call_reply)
            }) {
                Answer::Done => return call_reply,
                Answer::Later => self.suspend(),
                Answer::Kill => self.kill(),
            }
            if self.is_killed() {
                raise_killed(lua);
            }
        }
    }

    /// Clears and returns the buffer for a command's arguments.
    #[inline]
    #[expect(
        clippy::mut_from_ref,
        reason = "calls never overlap, and each clears the buffer first"
    )]
    pub(crate) fn argv<'a>(&self) -> &mut Vec<&'a [u8]> {
        // SAFETY: calls never overlap. The lifetime is erased while the buffer is empty, and each
        // call discards the previous arguments.
        let argv = unsafe { &mut *self.argv.get().cast::<Vec<&'a [u8]>>() };
        argv.clear();
        // SAFETY: as above.
        unsafe { (*self.numbers.get()).clear() };
        argv
    }

    /// Formats a numeric argument of a command with at most `count_max` arguments. The text is
    /// valid until the next call.
    pub(crate) fn number_arg<'a>(&self, value: f64, count_max: usize) -> &'a [u8] {
        // SAFETY: as for `argv`, which also cleared this buffer.
        let numbers = unsafe { &mut *self.numbers.get() };
        if numbers.is_empty() {
            numbers.reserve(count_max);
        }
        assert!(
            numbers.len() < numbers.capacity(),
            "growing the buffer would move borrowed text"
        );
        numbers.push(NumberText::of(value));
        let text = numbers[numbers.len() - 1].as_bytes();
        // SAFETY: as asserted above, the text does not move until the buffer is cleared for the
        // next call.
        unsafe { std::slice::from_raw_parts(text.as_ptr(), text.len()) }
    }

    pub(crate) fn set_resp3(&self, resp3: bool) {
        self.resp3.set(resp3);
    }

    pub(crate) fn is_loading(&self) -> bool {
        self.task().kind == TaskKind::Library
    }

    /// The functions registered so far by the library being loaded.
    #[expect(
        clippy::mut_from_ref,
        reason = "only one function accesses it at a time"
    )]
    pub(crate) fn registered(&self) -> &mut Vec<Registered> {
        // SAFETY: only one function accesses it at a time, and no borrow outlives that function.
        unsafe { &mut *self.registered.get() }
    }

    pub(crate) fn json(&self) -> &Cell<JsonSettings> {
        &self.json
    }
}

/// Owns a coroutine at a fixed address. A `Box` would assert unique access, but Lua and the
/// coroutine's own stack also point to it.
pub(crate) struct CoroutineOwner(NonNull<ScriptCoroutine>);

impl CoroutineOwner {
    fn new(coroutine: ScriptCoroutine) -> CoroutineOwner {
        CoroutineOwner(NonNull::from(Box::leak(Box::new(coroutine))))
    }
}

impl std::ops::Deref for CoroutineOwner {
    type Target = ScriptCoroutine;

    #[inline]
    fn deref(&self) -> &ScriptCoroutine {
        // SAFETY: it lives until `drop`, and only shared references to it are ever created.
        unsafe { self.0.as_ref() }
    }
}

impl Drop for CoroutineOwner {
    fn drop(&mut self) {
        // SAFETY: the coroutine is idle: nothing runs on its stack, which is waiting for a signal.
        if let Some(stack) = unsafe { (*self.stack.get()).as_mut() } {
            let end = stack.resume(Signal::Exit);
            assert!(
                matches!(end, CoroutineResult::Return(())),
                "only idle coroutines are dropped"
            );
        }
        // SAFETY: it was boxed in `new`, and its stack, the last other user, has exited.
        drop(unsafe { Box::from_raw(self.0.as_ptr()) });
    }
}

/// Call after catching an error, so that a killed script cannot continue.
pub(crate) fn raise_if_killed(lua: Lua) {
    if ScriptCoroutine::of(lua).is_killed() {
        raise_killed(lua);
    }
}

/// Raises the same error as Redis for a killed script.
fn raise_killed(lua: Lua) -> ! {
    let loading = Vm::of(lua)
        .coroutine()
        .is_some_and(ScriptCoroutine::is_loading);
    lua.push_bytes(if loading {
        b"FUNCTION LOAD timeout"
    } else {
        b"Script killed by user with SCRIPT KILL..."
    });
    lua.raise()
}

/// Runs the coroutine's task and writes its result. Called in protected mode, with [`handle_error`]
/// as the error handler.
fn run_task(lua: Lua) -> i32 {
    const ENVIRONMENT: i32 = upvalue(field::FIRST_FREE_UPVALUE);
    const GLOBALS: i32 = upvalue(field::FIRST_FREE_UPVALUE + 1);
    const KEYS: i32 = upvalue(field::FIRST_FREE_UPVALUE + 2);
    const ARGV: i32 = upvalue(field::FIRST_FREE_UPVALUE + 3);
    let coroutine = ScriptCoroutine::of_upvalue(lua);
    let task = coroutine.task();
    // SAFETY: the coroutine has not yielded yet, and the caller keeps these alive until it does.
    let (keys, args) = unsafe { (&*task.keys, &*task.args) };
    lua.raw_get_at(REGISTRY, task.function);
    match task.kind {
        TaskKind::Script => {
            lua.push_copy(ENVIRONMENT);
            lua.set_environment(-2);
            lua.push_copy(KEYS);
            push_strings(lua, keys);
            lua.raw_set(GLOBALS);
            lua.push_copy(ARGV);
            push_strings(lua, args);
            lua.raw_set(GLOBALS);
            lua.call(0, 1);
        }
        TaskKind::Function => {
            // Chunks that a function loads must not see a previous script's `KEYS` and `ARGV`.
            for name in [KEYS, ARGV] {
                lua.push_copy(name);
                lua.push_nil();
                lua.raw_set(GLOBALS);
            }
            push_strings(lua, keys);
            push_strings(lua, args);
            lua.call(2, 1);
        }
        TaskKind::Library => {
            sandbox::push_library_environment(lua);
            lua.set_environment(-2);
            lua.call(0, 0);
            return 0;
        }
    }
    let options = EncodeOptions {
        coroutine,
        depth: 0,
        client_resp3: task.client_resp3,
        script_resp3: coroutine.resp3.get(),
        bytes_max: coroutine.vm().output_bytes_max(),
    };
    // The handler may have written an error that the script then caught, because `load` inherits
    // our handler.
    coroutine.reply().truncate(coroutine.reply_start.get());
    if lua.kind(-1) == Kind::Table {
        // A suspended script must have written nothing.
        let encoded = coroutine.scratch();
        lua_to_resp::write_value(lua, options, encoded);
        coroutine.reply().extend_from_slice(encoded);
    } else {
        lua_to_resp::write_value(lua, options, coroutine.reply());
    }
    0
}

fn push_strings(lua: Lua, strings: &[&[u8]]) {
    lua.push_table(strings.len(), 0);
    for (index, string) in strings.iter().enumerate() {
        lua.push_bytes(string);
        lua.raw_set_at(-2, index as i32 + 1);
    }
}

/// The error handler. Writes an uncaught error as the reply, while Lua still knows its location.
fn handle_error(lua: Lua) -> i32 {
    let coroutine = ScriptCoroutine::of_upvalue(lua);
    // An error in a C function is reported at its caller's location.
    let location = lua
        .location(1)
        .filter(|location| !location.is_c)
        .or_else(|| lua.location(2))
        .filter(|_| !coroutine.is_loading());
    if lua.kind(1) == Kind::Table {
        Field::Err.get(lua, 1);
    } else {
        lua.push_bytes(b"ERR ");
        match lua.kind(1) {
            Kind::String | Kind::Number => lua.push_copy(1),
            Kind::Boolean => lua.push_bytes(if lua.boolean(1) { b"true" } else { b"false" }),
            _ => lua.push_bytes(lua.kind_name(1).as_bytes()),
        }
        lua.concatenate(2);
    }
    coroutine.write_error(
        lua.bytes(-1).unwrap_or(b"ERR unknown error"),
        location.as_ref(),
    );
    0
}

/// The instruction count hook.
fn pulse_hook(lua: Lua) {
    let vm = Vm::of(lua);
    let instructions = lua.hook_interval();
    vm.memory().set_running(Some(lua));
    vm.script().checkpoint(lua, instructions);
}
