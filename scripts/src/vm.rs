//! A worker's Lua VM: its memory accounting, its coroutine pool and the running coroutine.
//!
//! The VM and everything in it belong to one thread.

use std::cell::{Cell, RefCell, UnsafeCell};
use std::ffi::c_void;
use std::rc::Rc;

use crate::coroutine::{CoroutineOwner, ScriptCoroutine};
use crate::json::JsonSettings;
use crate::lua::{Lua, Outcome, REGISTRY, upvalue};
use crate::memory::{self, Memory};
use crate::random::Random;
use crate::sandbox;

/// Above this, memory is collected as soon as it has grown by half; below, it may grow to several times what is alive, because a
/// collection then costs more than the memory that it finds.
const GENEROUS_BYTES_MAX: usize = 8 << 20;
const PAUSE_GENEROUS_PERCENT: i32 = 500;
const PAUSE_FRUGAL_PERCENT: i32 = 150;

/// What the buffer for encoders may keep between two uses.
const SCRATCH_KEPT_BYTES_MAX: usize = 1 << 20;

/// Where the registry has the machine's address.
static MACHINE: u8 = 0;

/// Limits and server information for a Lua runtime.
#[derive(Clone, Debug)]
pub struct Settings {
    /// Memory limit for all scripts in the VM together. A script that exceeds it fails with an error.
    pub memory_bytes_max: usize,
    /// Number of `EVAL` scripts to cache. The least recently used is evicted first.
    pub scripts_max: usize,
    /// `redis.REDIS_VERSION`, as `major.minor.patch`.
    pub version: String,
}

impl Default for Settings {
    fn default() -> Settings {
        Settings { memory_bytes_max: 256 << 20, scripts_max: 500, version: "7.4.0".to_string() }
    }
}

pub(crate) struct Vm {
    lua: Lua,
    /// Lua's allocator also holds a pointer to this.
    memory: Rc<Memory>,
    seats_free: RefCell<Vec<CoroutineOwner>>,
    /// The running coroutine, or null.
    seat: Cell<*const ScriptCoroutine>,
    scratch: UnsafeCell<Vec<u8>>,
    frugal: Cell<bool>,
    /// RNG shared by all scripts.
    random: Cell<Random>,
}

impl Vm {
    pub(crate) fn new(settings: &Settings, seed: u64) -> Rc<Vm> {
        let memory = Rc::new(Memory::new(settings.memory_bytes_max));
        let context: *const Memory = &*memory;
        // SAFETY: `allocate` asks for a live `Memory`, and this one goes after the machine is closed (`drop`).
        let lua = unsafe { Lua::open(memory::allocate, context.cast_mut().cast::<c_void>()) }.expect("memory for an empty machine");
        let machine = Rc::new(Vm {
            lua,
            memory,
            seats_free: RefCell::new(Vec::new()),
            seat: Cell::new(std::ptr::null()),
            scratch: UnsafeCell::new(Vec::new()),
            frugal: Cell::new(false),
            random: Cell::new(Random::new(seed as i32)),
        });
        lua.set_pause(PAUSE_GENEROUS_PERCENT);
        let outcome = lua.protect(&mut (&*machine, settings), |lua, (machine, settings)| {
            lua.push_pointer(&raw const MACHINE);
            lua.push_pointer::<Vm>(*machine);
            lua.raw_set(REGISTRY);
            sandbox::install(lua, machine, settings);
            // From here on the registry has the place where it notes free numbers, and forgetting needs no memory.
            lua.push_boolean(true);
            let number = lua.keep();
            lua.forget(number);
        });
        assert_eq!(outcome, Outcome::Done, "memory for Lua's libraries");
        machine
    }

    /// The next number for `math.random`, from 0 up to and without 1.
    pub(crate) fn draw(&self) -> f64 {
        let mut random = self.random.get();
        let drawn = random.next();
        self.random.set(random);
        drawn
    }

    /// `math.randomseed`
    pub(crate) fn seed(&self, seed: i32) {
        self.random.set(Random::new(seed));
    }

    /// The first thread, for what is done outside of scripts. Only [`Lua::protect`] may be called on it.
    pub(crate) fn lua(&self) -> Lua {
        self.lua
    }

    /// The machine that a thread belongs to.
    pub(crate) fn of<'a>(lua: Lua) -> &'a Vm {
        lua.push_pointer(&raw const MACHINE);
        lua.raw_get(REGISTRY);
        let machine = lua.pointer::<Vm>(-1);
        lua.pop(1);
        // SAFETY: `new` put it there; the machine closes its threads before it goes.
        unsafe { &*machine }
    }

    /// The machine whose address the running function has as its first upvalue.
    #[inline]
    pub(crate) fn of_upvalue<'a>(lua: Lua) -> &'a Vm {
        // SAFETY: the functions that ask are made in `sandbox` with that address; the machine closes its threads before it goes.
        unsafe { &*lua.pointer::<Vm>(upvalue(1)) }
    }

    /// The seat whose script runs, if one does: libraries are loaded without.
    #[inline]
    pub(crate) fn seat<'a>(&self) -> Option<&'a ScriptCoroutine> {
        // SAFETY: a seat has the turn only while `take_turn` holds it.
        unsafe { self.seat.get().as_ref() }
    }

    /// What the running script has set for JSON.
    pub(crate) fn json<'a>(&self) -> &'a Cell<JsonSettings> {
        self.seat().expect("all of Lua's code runs in a seat").json()
    }

    pub(crate) fn enter(&self, seat: &ScriptCoroutine) {
        assert!(self.seat.get().is_null(), "a host runs no scripts while it serves one");
        self.seat.set(seat);
    }

    pub(crate) fn leave(&self) {
        self.seat.set(std::ptr::null());
    }

    /// A free seat; `None` where there is no memory for another.
    pub(crate) fn seat_take(&self) -> Option<CoroutineOwner> {
        let free = self.seats_free.borrow_mut().pop();
        free.or_else(|| ScriptCoroutine::make(self))
    }

    /// Takes a seat back whose script has ended.
    pub(crate) fn seat_give(&self, seat: CoroutineOwner) {
        self.seats_free.borrow_mut().push(seat);
    }

    /// Compiles `text` and answers where the registry has the function, or Lua's complaint.
    pub(crate) fn compile(&self, text: &[u8], name: &[u8]) -> Result<i32, String> {
        let mut compiled = (text, name, Err(String::new()));
        let outcome = self.lua.protect(&mut compiled, |lua, (text, name, result)| {
            lua.push_bytes(name);
            *result = if lua.load(text, lua.top()) == Outcome::Done {
                Ok(lua.keep())
            } else {
                Err(String::from_utf8_lossy(lua.bytes(-1).unwrap_or_default()).into_owned())
            };
        });
        self.lua.set_top(0);
        if outcome == Outcome::Done { compiled.2 } else { Err("not enough memory".to_string()) }
    }

    pub(crate) fn switch_library_globals(&self, loading: bool) {
        let outcome = self.lua.protect(&mut { loading }, |lua, loading| sandbox::switch_library_globals(lua, *loading));
        assert_eq!(outcome, Outcome::Done, "replacing a field takes no memory");
    }

    /// Forgets what [`compile`](Machine::compile) kept.
    pub(crate) fn forget(&self, function: i32) {
        self.lua.forget(function);
    }

    pub(crate) fn memory_used_bytes(&self) -> usize {
        self.memory.used_bytes()
    }

    /// The most that a script may return, or encode into one string.
    pub(crate) fn output_bytes_max(&self) -> usize {
        self.memory.used_bytes_max()
    }

    /// Collects more often the more is alive.
    #[inline]
    pub(crate) fn pace_collection(&self, lua: Lua) {
        let frugal = self.memory.used_bytes() > GENEROUS_BYTES_MAX;
        if frugal != self.frugal.get() {
            self.frugal.set(frugal);
            lua.set_pause(if frugal { PAUSE_FRUGAL_PERCENT } else { PAUSE_GENEROUS_PERCENT });
        }
    }

    /// An empty buffer for a function that runs no script before it is done with it.
    #[expect(clippy::mut_from_ref, reason = "see above")]
    pub(crate) fn scratch(&self) -> &mut Vec<u8> {
        // SAFETY: one function at a time uses it, and no other can begin before that one is done.
        let scratch = unsafe { &mut *self.scratch.get() };
        if scratch.capacity() > SCRATCH_KEPT_BYTES_MAX {
            *scratch = Vec::new();
        }
        scratch.clear();
        scratch
    }
}

impl Drop for Vm {
    fn drop(&mut self) {
        self.seats_free.get_mut().clear();
        // SAFETY: runs hold the machine, so all seats were free, and nothing else uses it.
        unsafe { self.lua.close() }
    }
}
