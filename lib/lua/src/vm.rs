//! A worker's Lua VM: its memory accounting, its coroutine pool and the running coroutine.
//!
//! The VM and everything in it belong to one thread.

use std::cell::{Cell, RefCell};
use std::ffi::c_void;
use std::rc::Rc;
use std::time::Duration;

use crate::coroutine::{CoroutineOwner, ScriptCoroutine};
use crate::json::JsonSettings;
use crate::lua::{Lua, Outcome, REGISTRY, upvalue};
use crate::memory::{self, Memory};
use crate::random::Random;
use crate::sandbox;

/// Above this heap size, the GC runs whenever the heap has grown by half. Below it, the heap may
/// grow to several times the live data, because a collection would cost more than the memory it
/// frees.
const SMALL_HEAP_BYTES_MAX: usize = 8 << 20;
const SMALL_HEAP_PAUSE_PERCENT: i32 = 500;
const LARGE_HEAP_PAUSE_PERCENT: i32 = 150;

/// The CPU time for work that cannot be suspended, and so holds up its worker. Lua compiles about
/// 10 MB of ordinary code in it, but takes quadratic time for a chain of `or` or `elseif`.
const BLOCKING_TIME_MAX: Duration = Duration::from_secs(1);

/// Registry key of the VM pointer.
static VM_KEY: u8 = 0;

/// Limits and server information for a Lua runtime.
#[derive(Clone, Debug)]
pub struct Settings {
    /// Memory limit for all Lua scripts together, and for all WebAssembly functions. A script that
    /// exceeds it fails with an error.
    pub memory_bytes_max: usize,
    /// Number of `EVAL` scripts to cache. The least recently used is evicted first.
    pub scripts_max: usize,
    /// `redis.REDIS_VERSION`, as `major.minor.patch`.
    pub version: String,
    /// The CPU time of the calling thread. The default stands still.
    pub cpu_clock: fn() -> Duration,
}

impl Default for Settings {
    fn default() -> Settings {
        Settings {
            memory_bytes_max: 256 << 20,
            scripts_max: 500,
            version: "7.4.0".to_string(),
            cpu_clock: || Duration::ZERO,
        }
    }
}

pub(crate) struct Vm {
    lua: Lua,
    /// Lua's allocator also holds a pointer to this.
    memory: Rc<Memory>,
    idle_coroutines: RefCell<Vec<CoroutineOwner>>,
    /// The running coroutine, or null.
    coroutine: Cell<*const ScriptCoroutine>,
    large_heap: Cell<bool>,
    seed: u64,
    /// How many generators were derived from the seed.
    generators: Cell<u64>,
    cpu_clock: fn() -> Duration,
    /// When the work in [`Vm::with_time_limit`] fails.
    deadline: Cell<Option<Duration>>,
}

impl Vm {
    pub(crate) fn new(settings: &Settings, seed: u64) -> Rc<Vm> {
        let memory = Rc::new(Memory::new(settings.memory_bytes_max));
        let context: *const Memory = &*memory;
        // SAFETY: `allocate` requires a live `Memory`, and this one is freed only after `drop`
        // closes the Lua state.
        let lua = unsafe { Lua::open(memory::allocate, context.cast_mut().cast::<c_void>()) }
            .expect("enough memory for an empty VM");
        let vm = Rc::new(Vm {
            lua,
            memory,
            idle_coroutines: RefCell::new(Vec::new()),
            coroutine: Cell::new(std::ptr::null()),
            large_heap: Cell::new(false),
            seed,
            generators: Cell::new(0),
            cpu_clock: settings.cpu_clock,
            deadline: Cell::new(None),
        });
        lua.set_pause(SMALL_HEAP_PAUSE_PERCENT);
        let outcome = lua.protect(&mut (&*vm, settings), |lua, (vm, settings)| {
            lua.push_pointer(&raw const VM_KEY);
            lua.push_pointer::<Vm>(*vm);
            lua.raw_set(REGISTRY);
            sandbox::install(lua, vm, settings);
            // Create the registry's free list slot now, so that releasing a reference never
            // allocates.
            lua.push_boolean(true);
            let number = lua.add_ref();
            lua.unref(number);
        });
        assert_eq!(outcome, Outcome::Done, "memory for Lua's libraries");
        vm
    }

    /// A generator for one run.
    pub(crate) fn new_random(&self) -> Random {
        self.generators.update(|count| count + 1);
        Random::derived(self.seed, self.generators.get())
    }

    pub(crate) fn memory(&self) -> &Memory {
        &self.memory
    }

    /// The main thread, for work outside scripts. Only [`Lua::protect`] may be called on it.
    pub(crate) fn lua(&self) -> Lua {
        self.lua
    }

    /// The VM that a thread belongs to.
    pub(crate) fn of<'a>(lua: Lua) -> &'a Vm {
        lua.push_pointer(&raw const VM_KEY);
        lua.raw_get(REGISTRY);
        let vm = lua.pointer::<Vm>(-1);
        lua.pop(1);
        // SAFETY: `new` stored the pointer, and the VM closes its threads before it is freed.
        unsafe { &*vm }
    }

    /// The VM that the running function's first upvalue points to.
    #[inline]
    pub(crate) fn of_upvalue<'a>(lua: Lua) -> &'a Vm {
        // SAFETY: `sandbox` creates the calling functions with that pointer, and the VM closes its
        // threads before it is freed.
        unsafe { &*lua.pointer::<Vm>(upvalue(1)) }
    }

    /// The running coroutine, if any.
    #[inline]
    pub(crate) fn coroutine<'a>(&self) -> Option<&'a ScriptCoroutine> {
        // SAFETY: the pointer is set only while `ScriptCoroutine::resume` borrows the coroutine.
        unsafe { self.coroutine.get().as_ref() }
    }

    /// The running coroutine, for a function that Lua code has called.
    #[inline]
    pub(crate) fn script<'a>(&self) -> &'a ScriptCoroutine {
        self.coroutine().expect("Lua code runs only in a coroutine")
    }

    /// The running script's JSON settings.
    pub(crate) fn json<'a>(&self) -> &'a Cell<JsonSettings> {
        self.script().json()
    }

    pub(crate) fn enter(&self, coroutine: &ScriptCoroutine) {
        assert!(
            self.coroutine.get().is_null(),
            "a host must not run a script from inside another"
        );
        self.coroutine.set(coroutine);
    }

    pub(crate) fn leave(&self) {
        self.coroutine.set(std::ptr::null());
    }

    /// Takes an idle coroutine from the pool or creates one. Returns `None` if out of memory.
    pub(crate) fn acquire_coroutine(&self) -> Option<CoroutineOwner> {
        let free = self.idle_coroutines.borrow_mut().pop();
        free.or_else(|| ScriptCoroutine::create(self))
    }

    /// Returns a coroutine to the pool after its script has finished.
    pub(crate) fn release_coroutine(&self, coroutine: CoroutineOwner) {
        self.idle_coroutines.borrow_mut().push(coroutine);
    }

    /// Makes the compiling and loading in `work` fail after [`BLOCKING_TIME_MAX`].
    pub(crate) fn with_time_limit<T>(&self, work: impl FnOnce() -> T) -> T {
        let deadline = (self.cpu_clock)() + BLOCKING_TIME_MAX;
        let outer = self.deadline.replace(Some(deadline));
        let result = work();
        self.deadline.set(outer);
        result
    }

    #[inline]
    pub(crate) fn is_past_deadline(&self) -> bool {
        self.deadline
            .get()
            .is_some_and(|deadline| (self.cpu_clock)() > deadline)
    }

    /// Compiles `text`. Returns the function's registry reference, or Lua's error message.
    pub(crate) fn compile(&self, text: &[u8], name: &[u8]) -> Result<i32, String> {
        let mut compiled = (text, name, Err(String::new()));
        let outcome = self
            .lua
            .protect(&mut compiled, |lua, (text, name, result)| {
                lua.push_bytes(name);
                *result = if lua.load(text, lua.top(), check_deadline) == Outcome::Done {
                    Ok(lua.add_ref())
                } else {
                    Err(String::from_utf8_lossy(lua.bytes(-1).unwrap_or_default()).into_owned())
                };
            });
        self.lua.set_top(0);
        if outcome == Outcome::Done {
            compiled.2
        } else {
            Err("not enough memory".to_string())
        }
    }

    pub(crate) fn switch_library_globals(&self, loading: bool) {
        let outcome = self.lua.protect(&mut { loading }, |lua, loading| {
            sandbox::switch_library_globals(lua, *loading)
        });
        assert_eq!(
            outcome,
            Outcome::Done,
            "replacing a field does not allocate"
        );
    }

    /// Releases a reference returned by [`compile`](Vm::compile).
    pub(crate) fn unref(&self, function: i32) {
        self.lua.unref(function);
    }

    pub(crate) fn memory_used_bytes(&self) -> usize {
        self.memory.used_bytes()
    }

    /// Maximum size of a script's result or of one encoded string.
    pub(crate) fn output_bytes_max(&self) -> usize {
        self.memory.used_bytes_max()
    }

    /// Makes the GC run more often once the heap is large.
    #[inline]
    pub(crate) fn tune_gc(&self, lua: Lua) {
        let large_heap = self.memory.used_bytes() > SMALL_HEAP_BYTES_MAX;
        if large_heap != self.large_heap.get() {
            self.large_heap.set(large_heap);
            lua.set_pause(if large_heap {
                LARGE_HEAP_PAUSE_PERCENT
            } else {
                SMALL_HEAP_PAUSE_PERCENT
            });
        }
    }

    /// See [`ScriptCoroutine::scratch`].
    pub(crate) fn scratch<'a>(&self) -> &'a mut Vec<u8> {
        self.script().scratch()
    }
}

fn check_deadline(lua: Lua) {
    if Vm::of(lua).is_past_deadline() {
        lua.push_bytes(b"it takes too long to compile; split it, or pass its data as arguments");
        lua.raise();
    }
}

impl Drop for Vm {
    fn drop(&mut self) {
        self.idle_coroutines.get_mut().clear();
        // SAFETY: each `Run` holds the VM, so all coroutines were idle, and nothing else uses the
        // state.
        unsafe { self.lua.close() }
    }
}
