//! Stackful coroutines that let a running script yield to the event loop.
//!
//! Lua 5.1 cannot yield inside `pcall`, `table.sort` or a metamethod, so each script runs on its own C stack and Lua thread.
//! Coroutines are pooled: creating one takes microseconds, while switching to one takes nanoseconds.
//!
//! Invariant: a suspended coroutine is always resumed until its script ends. [`Run`](crate::Run) enforces this.

use std::cell::{Cell, UnsafeCell};
use std::ptr::NonNull;

use corosensei::stack::DefaultStack;
use corosensei::{Coroutine, CoroutineResult, Yielder};

use crate::field::{self, Field};
use crate::host::{Answer, Host, Pulse};
use crate::json::JsonSettings;
use crate::library::Registered;
use crate::lua::{GLOBALS, Kind, Lua, Outcome, Place, REGISTRY, upvalue};
use crate::lua_to_resp::{self, Manner};
use crate::number::NumberText;
use crate::sandbox;
use crate::vm::Vm;

/// Address space of a C stack; memory follows what is touched. The deepest that Lua lets a script go is 200 calls through C, and the
/// widest frame there is `string.gsub`'s, with a buffer of 8 KiB: 2 MiB with all around it.
const STACK_BYTES: usize = 4 << 20;

/// What a buffer of a seat may keep between two runs.
const BUFFER_KEPT_BYTES_MAX: usize = 1 << 20;

/// Instructions between two questions to the host whether to go on.
pub const PULSE_INSTRUCTIONS: i32 = 10_000;

/// Why a coroutine yielded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Pause {
    /// The script has finished and its reply is written.
    Done,
    /// The script must be resumed later.
    Suspended,
}

/// Tells a resumed coroutine whether to continue or exit. It is passed as the resume argument because the compiler may defer a write
/// to memory that it considers exclusively owned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Signal {
    GoOn,
    /// Exit, because the coroutine is being dropped.
    Leave,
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

/// Pulses within which a library must have loaded: some 0.1 s.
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

/// Words for a [`Task`]. Whoever makes one holds them until its first turn is over.
#[inline]
#[expect(clippy::unnecessary_cast, reason = "it forgets a lifetime")]
pub(crate) fn lend(words: &[&[u8]]) -> *const [&'static [u8]] {
    (&raw const *words) as *const [&'static [u8]]
}

/// A reusable C stack and Lua thread, with the state of the script running on them.
pub(crate) struct ScriptCoroutine {
    machine: *const Vm,
    lua: Cell<Option<Lua>>,
    stack: UnsafeCell<Option<Coroutine<Signal, Pause, ()>>>,
    yielder: Cell<*const Yielder<Signal, Pause>>,
    /// Borrowed only while the coroutine runs.
    host: Cell<Option<NonNull<dyn Host>>>,
    reply: Cell<*mut Vec<u8>>,
    /// Offset of this script's reply in the borrowed buffer.
    reply_from: Cell<usize>,
    task: Cell<Option<Task>>,
    killed: Cell<bool>,
    resp3: Cell<bool>,
    json: Cell<JsonSettings>,
    registered: UnsafeCell<Vec<Registered>>,
    load_pulses: Cell<u32>,
    words: UnsafeCell<Vec<&'static [u8]>>,
    numbers: UnsafeCell<Vec<NumberText>>,
    answer: UnsafeCell<Vec<u8>>,
}

impl ScriptCoroutine {
    /// A free seat, or `None` where there is no memory for one.
    pub(crate) fn make(machine: &Vm) -> Option<CoroutineOwner> {
        let seat = CoroutineOwner::new(ScriptCoroutine {
            machine,
            lua: Cell::new(None),
            stack: UnsafeCell::new(None),
            yielder: Cell::new(std::ptr::null()),
            host: Cell::new(None),
            reply: Cell::new(std::ptr::null_mut()),
            reply_from: Cell::new(0),
            task: Cell::new(None),
            killed: Cell::new(false),
            resp3: Cell::new(false),
            json: Cell::new(JsonSettings::new()),
            registered: UnsafeCell::new(Vec::new()),
            load_pulses: Cell::new(0),
            words: UnsafeCell::new(Vec::new()),
            numbers: UnsafeCell::new(Vec::new()),
            answer: UnsafeCell::new(Vec::new()),
        });
        let stack = DefaultStack::new(STACK_BYTES).ok()?;
        let address: *const ScriptCoroutine = &*seat;
        let outcome = machine.lua().protect(&mut (&*seat, machine), |lua, (seat, machine)| seat.furnish(lua, machine));
        if outcome != Outcome::Done {
            machine.lua().set_top(0);
            return None;
        }
        let coroutine = Coroutine::with_stack(stack, move |yielder, mut signal| {
            while signal == Signal::GoOn {
                // SAFETY: the seat's owner lets this closure return before the seat goes.
                let seat = unsafe { &*address };
                seat.yielder.set(yielder);
                seat.perform();
                signal = yielder.suspend(Pause::Done);
            }
        });
        // SAFETY: nobody else has the seat yet.
        unsafe { *seat.stack.get() = Some(coroutine) };
        Some(seat)
    }

    /// Makes the Lua side: a thread with the handler of errors and the function that runs a task, ready on its stack.
    ///
    /// All is made on the machine's own thread, which is protected here, and handed over.
    fn furnish(&self, lua: Lua, machine: &Vm) {
        let thread = lua.push_thread();
        lua.push_copy(-1);
        lua.keep();
        sandbox::push_environment(lua, machine);
        let (environment, globals) = (lua.top() - 1, lua.top());
        lua.push_copy(environment);
        lua.push_pointer(self);
        let names = field::push_names(lua);
        lua.push_function(explain_error, 1 + names);
        lua.push_pointer(self);
        let names = field::push_names(lua);
        lua.push_copy(environment);
        lua.push_copy(globals);
        lua.push_bytes(b"KEYS");
        lua.push_bytes(b"ARGV");
        lua.push_function(perform_task, 1 + names + 4);
        lua.give(thread, 3);
        // What scripts load themselves has the environment, too.
        thread.insert(1);
        thread.insert(1);
        thread.replace(GLOBALS);
        thread.set_hook(feel_pulse, PULSE_INSTRUCTIONS);
        self.lua.set(Some(thread));
    }

    /// Sits a script down. It starts with the next [`take_turn`](Seat::take_turn), during which keys and arguments must be there.
    pub(crate) fn prepare(&self, task: Task) {
        self.task.set(Some(task));
        self.killed.set(false);
        self.resp3.set(false);
        self.json.set(JsonSettings::new());
        self.load_pulses.set(0);
    }

    /// From here on the script can do nothing but end.
    pub(crate) fn kill(&self) {
        self.killed.set(true);
    }

    /// Lets the script go on until it ends or wants to wait. Without a host it must have been killed.
    pub(crate) fn take_turn(&self, host: Option<&mut dyn Host>, reply: &mut Vec<u8>) -> Pause {
        assert!(host.is_some() || self.killed.get(), "a script that may go on needs a host");
        let machine = self.machine();
        machine.enter(self);
        // SAFETY: only the lifetime is forgotten; the loan is taken back below, before the borrow ends.
        self.host.set(host.map(|host| unsafe { std::mem::transmute::<NonNull<dyn Host + '_>, NonNull<dyn Host>>(NonNull::from(host)) }));
        self.reply.set(reply);
        self.reply_from.set(reply.len());
        // SAFETY: nothing on the stack itself touches this cell, and `enter` asserts that no seat has the turn already.
        let stack = unsafe { (*self.stack.get()).as_mut() }.expect("a seat has its stack from the start");
        let pause = match stack.resume(Signal::GoOn) {
            CoroutineResult::Yield(pause) => pause,
            CoroutineResult::Return(()) => Pause::Done,
        };
        self.host.set(None);
        self.reply.set(std::ptr::null_mut());
        machine.leave();
        pause
    }

    /// Runs one task, on the seat's own stack.
    fn perform(&self) {
        let lua = self.lua.get().expect("a seat has its thread from the start");
        lua.push_copy(2);
        let outcome = lua.protected_call(0, 0, 1);
        if matches!(outcome, Outcome::OutOfMemory | Outcome::HandlerFailed) {
            // Nobody could be asked where it happened.
            let what = if outcome == Outcome::OutOfMemory { "not enough memory" } else { "error in error handling" };
            self.write_error(format!("ERR Error running script {}, {what}", String::from_utf8_lossy(self.name())).as_bytes(), None);
        }
        lua.set_top(2);
        if outcome == Outcome::OutOfMemory {
            lua.collect();
        }
        // SAFETY: the script has ended; no call of its own holds these.
        let (words, answer) = unsafe { (&mut *self.words.get(), &mut *self.answer.get()) };
        words.clear();
        if answer.capacity() > BUFFER_KEPT_BYTES_MAX {
            *answer = Vec::new();
        }
    }

    /// The seat whose address the running function has as its first upvalue.
    fn of_upvalue<'a>(lua: Lua) -> &'a ScriptCoroutine {
        // SAFETY: the functions that ask are made in `furnish` alone, with the address of a seat that outlives its Lua thread's use.
        unsafe { &*lua.pointer::<ScriptCoroutine>(upvalue(1)) }
    }

    fn machine(&self) -> &Vm {
        // SAFETY: a machine outlives its seats: it holds the free ones, and a run holds it beside its seat.
        unsafe { &*self.machine }
    }

    fn task(&self) -> Task {
        self.task.get().expect("a script that runs was given a task")
    }

    fn name(&self) -> &[u8] {
        // SAFETY: whoever runs a script holds its name until the end.
        unsafe { &*self.task().name }
    }

    /// The client's reply, as far as this script has written it.
    #[expect(clippy::mut_from_ref, reason = "the buffer is lent to the seat for its turn, and each caller is done before the next begins")]
    fn reply(&self) -> &mut Vec<u8> {
        // SAFETY: set for the turn by `take_turn`, whose borrow lasts as long.
        unsafe { &mut *self.reply.get() }
    }

    /// Replaces whatever was written by an error.
    fn write_error(&self, text: &[u8], place: Option<&Place>) {
        let reply = self.reply();
        reply.truncate(self.reply_from.get());
        reply.push(b'-');
        lua_to_resp::write_text(reply, lua_to_resp::without_line_end(text));
        if let Some(place) = place {
            reply.extend_from_slice(b" script: ");
            reply.extend_from_slice(self.name());
            reply.extend_from_slice(b", on ");
            lua_to_resp::write_text(reply, place.source());
            reply.push(b':');
            reply.extend_from_slice(place.line.to_string().as_bytes());
            reply.push(b'.');
        }
        reply.extend_from_slice(b"\r\n");
    }

    // What the functions that a script can call ask of its seat.

    /// The host, unless the script is only being ended.
    #[expect(clippy::mut_from_ref, reason = "the host is lent to the seat for its turn, and each caller is done before the next begins")]
    pub(crate) fn host(&self) -> Option<&mut dyn Host> {
        // SAFETY: set for the turn by `take_turn`, whose borrow lasts as long.
        self.host.get().map(|host| unsafe { &mut *host.as_ptr() })
    }

    pub(crate) fn is_killed(&self) -> bool {
        self.killed.get()
    }

    /// Gives the turn back until the script is resumed.
    fn suspend(&self) {
        // SAFETY: set when the stack began, and valid as long as the stack, on which this runs.
        unsafe { &*self.yielder.get() }.suspend(Pause::Suspended);
    }

    /// Runs a command and answers its reply. Raises if the script has to end.
    #[inline]
    pub(crate) fn call(&self, lua: Lua, words: &[&[u8]]) -> &[u8] {
        // SAFETY: one call at a time: a host runs no scripts of this seat, and the reply is converted before the script goes on.
        let answer = unsafe { &mut *self.answer.get() };
        loop {
            answer.clear();
            match self.host().map_or(Answer::Kill, |host| host.call(words, self.resp3.get(), answer)) {
                Answer::Done => return answer,
                Answer::Later => self.suspend(),
                Answer::Kill => self.kill(),
            }
            if self.is_killed() {
                raise_killed(lua);
            }
        }
    }

    /// The list for a call's words, empty.
    #[inline]
    #[expect(clippy::mut_from_ref, reason = "one call at a time, and each empties the list first")]
    pub(crate) fn words<'a>(&self) -> &mut Vec<&'a [u8]> {
        // SAFETY: one call at a time. The lifetime is forgotten while the list is empty, and the words of a call are gone with the next.
        let words = unsafe { &mut *self.words.get().cast::<Vec<&'a [u8]>>() };
        words.clear();
        // SAFETY: as above.
        unsafe { (*self.numbers.get()).clear() };
        words
    }

    /// The text of a number among at most `count_max` words, which is there until the next call.
    pub(crate) fn number_word<'a>(&self, value: f64, count_max: usize) -> &'a [u8] {
        // SAFETY: as for `words`; the list was emptied with them.
        let numbers = unsafe { &mut *self.numbers.get() };
        if numbers.is_empty() {
            numbers.reserve(count_max);
        }
        assert!(numbers.len() < numbers.capacity(), "a text that is lent must not move");
        numbers.push(NumberText::of(value));
        let text = numbers[numbers.len() - 1].as_bytes();
        // SAFETY: the text stays where it is, as asserted, until the list is emptied for the next call.
        unsafe { std::slice::from_raw_parts(text.as_ptr(), text.len()) }
    }

    pub(crate) fn set_resp3(&self, resp3: bool) {
        self.resp3.set(resp3);
    }

    pub(crate) fn is_loading(&self) -> bool {
        self.task().kind == TaskKind::Library
    }

    /// What the library that is being loaded has registered.
    #[expect(clippy::mut_from_ref, reason = "one function at a time looks at it")]
    pub(crate) fn registered(&self) -> &mut Vec<Registered> {
        // SAFETY: as the reason says; no loan outlives the function that took it.
        unsafe { &mut *self.registered.get() }
    }

    pub(crate) fn json(&self) -> &Cell<JsonSettings> {
        &self.json
    }
}

/// Owns a coroutine at a fixed address. A `Box` would assert unique access, but Lua and the coroutine's own stack also point to it.
pub(crate) struct CoroutineOwner(NonNull<ScriptCoroutine>);

impl CoroutineOwner {
    fn new(seat: ScriptCoroutine) -> CoroutineOwner {
        CoroutineOwner(NonNull::from(Box::leak(Box::new(seat))))
    }
}

impl std::ops::Deref for CoroutineOwner {
    type Target = ScriptCoroutine;

    #[inline]
    fn deref(&self) -> &ScriptCoroutine {
        // SAFETY: it lives until `drop`, and only shared references to it are ever made.
        unsafe { self.0.as_ref() }
    }
}

impl Drop for CoroutineOwner {
    fn drop(&mut self) {
        // SAFETY: the seat is free, so nothing runs on the stack, and it waits to be told.
        if let Some(stack) = unsafe { (*self.stack.get()).as_mut() } {
            let end = stack.resume(Signal::Leave);
            assert!(matches!(end, CoroutineResult::Return(())), "a seat is given up only when it is free");
        }
        // SAFETY: it came from a box in `new`, and with its stack the last other user has gone.
        drop(unsafe { Box::from_raw(self.0.as_ptr()) });
    }
}

/// Ends a script that has been killed, with the words that Redis has for it.
pub(crate) fn raise_killed(lua: Lua) -> ! {
    let loading = Vm::of(lua).seat().is_some_and(ScriptCoroutine::is_loading);
    lua.push_bytes(if loading { b"FUNCTION LOAD timeout" } else { b"Script killed by user with SCRIPT KILL..." });
    lua.raise()
}

/// Runs the seat's task and writes its result. Called protected, with [`explain_error`] to hear of errors.
fn perform_task(lua: Lua) -> i32 {
    const ENVIRONMENT: i32 = upvalue(field::UPVALUES_FREE);
    const GLOBALS: i32 = upvalue(field::UPVALUES_FREE + 1);
    const KEYS: i32 = upvalue(field::UPVALUES_FREE + 2);
    const ARGV: i32 = upvalue(field::UPVALUES_FREE + 3);
    let seat = ScriptCoroutine::of_upvalue(lua);
    let task = seat.task();
    // SAFETY: nothing has given the turn back yet, and whoever gave the task holds these meanwhile.
    let (keys, args) = unsafe { (&*task.keys, &*task.args) };
    lua.raw_get_at(REGISTRY, task.function);
    match task.kind {
        TaskKind::Script => {
            lua.push_copy(ENVIRONMENT);
            lua.set_environment(-2);
            lua.push_copy(KEYS);
            push_words(lua, keys);
            lua.raw_set(GLOBALS);
            lua.push_copy(ARGV);
            push_words(lua, args);
            lua.raw_set(GLOBALS);
            lua.call(0, 1);
        }
        TaskKind::Function => {
            // What a script left there is not for what a function loads.
            for name in [KEYS, ARGV] {
                lua.push_copy(name);
                lua.push_nil();
                lua.raw_set(GLOBALS);
            }
            push_words(lua, keys);
            push_words(lua, args);
            lua.call(2, 1);
        }
        TaskKind::Library => {
            sandbox::push_library_environment(lua);
            lua.set_environment(-2);
            lua.call(0, 0);
            return 0;
        }
    }
    let manner =
        Manner { depth: 0, client_resp3: task.client_resp3, script_resp3: seat.resp3.get(), bytes_max: seat.machine().output_bytes_max() };
    // Lua may have asked the handler about an error that the script then caught: within `load` it inherits ours.
    seat.reply().truncate(seat.reply_from.get());
    lua_to_resp::write_value(lua, manner, seat.reply());
    0
}

fn push_words(lua: Lua, words: &[&[u8]]) {
    lua.push_table(words.len(), 0);
    for (index, word) in words.iter().enumerate() {
        lua.push_bytes(word);
        lua.raw_set_at(-2, index as i32 + 1);
    }
}

/// Writes an error that no script caught as the reply, where Lua still knows where it happened.
fn explain_error(lua: Lua) -> i32 {
    let seat = ScriptCoroutine::of_upvalue(lua);
    // An error of a function in C is told with the place that called it.
    let place = lua.place(1).filter(|place| !place.is_c).or_else(|| lua.place(2)).filter(|_| !seat.is_loading());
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
    seat.write_error(lua.bytes(-1).unwrap_or(b"ERR unknown error"), place.as_ref());
    0
}

/// Asks the host whether the script goes on.
fn feel_pulse(lua: Lua) {
    let machine = Vm::of(lua);
    machine.pace_collection(lua);
    let seat = machine.seat().expect("all of Lua's code runs in a seat");
    if seat.is_loading() {
        seat.load_pulses.update(|pulses| pulses + 1);
        if seat.load_pulses.get() > LOAD_PULSES_MAX {
            seat.kill();
        }
    }
    while !seat.is_killed() {
        if seat.is_loading() {
            return;
        }
        match seat.host().map_or(Pulse::Kill, |host| host.pulse()) {
            Pulse::Go => return,
            Pulse::Suspend => seat.suspend(),
            Pulse::Kill => seat.kill(),
        }
    }
    raise_killed(lua)
}
