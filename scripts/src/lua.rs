//! Lua's C interface as this crate speaks it: a stack of values, functions that take and leave values there.
//!
//! Owns no state of its own. What it promises: the calls below are the only ones this crate makes into Lua, and the argument why each is
//! sound stands here, once. It rests on two rules that every function with a [`Lua`] at hand keeps:
//!
//! - **Nothing to drop.** Lua raises an error by a jump to the protected call that surrounds it, over all frames between. So no frame of
//!   ours that calls a method marked *raises* holds a value with a destructor: buffers belong to the machine or to a seat, and frames
//!   borrow them.
//! - **Slots that exist.** An index names a value that is there. Lua gives a function 20 places above its arguments; whoever
//!   needs more asks [`Lua::reserve`] first.

use std::ffi::{CStr, c_int, c_void};
use std::fmt::{self, Write};

use mlua_sys as ffi;

/// Places for what [`Lua::protect`] runs, which builds much at a time.
const PROTECTED_SLOTS: i32 = 64;

/// Every result of a call, however many.
pub(crate) const EVERY_RESULT: i32 = ffi::LUA_MULTRET;

/// The index of the registry: a table that scripts cannot reach.
pub(crate) const REGISTRY: i32 = ffi::LUA_REGISTRYINDEX;

/// The index of the thread's own global table.
pub(crate) const GLOBALS: i32 = ffi::LUA_GLOBALSINDEX;

/// The index of a running function's upvalue, from 1 on.
pub(crate) const fn upvalue(number: i32) -> i32 {
    ffi::lua_upvalueindex(number)
}

/// What a value is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// No value: beyond the last argument.
    None,
    Nil,
    Boolean,
    LightUserdata,
    Number,
    String,
    Table,
    Function,
    Other,
}

/// How a protected call ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    Done,
    /// The error's value, or what the handler made of it, is on the stack.
    Failed,
    Syntax,
    /// No handler was asked: there was no memory to ask it.
    OutOfMemory,
    HandlerFailed,
}

/// Where a function on the stack of calls was defined and where it stands.
pub(crate) struct Place {
    pub(crate) is_c: bool,
    pub(crate) line: i32,
    source: *const std::ffi::c_char,
}

impl Place {
    /// The name of the chunk, as it was given when it was loaded. Valid as long as the function is.
    pub(crate) fn source(&self) -> &[u8] {
        // SAFETY: Lua keeps the name of a chunk as a terminated string for as long as a function of it lives, and this one runs.
        unsafe { CStr::from_ptr(self.source) }.to_bytes()
    }
}

/// One of Lua's threads, with the stack of values of the function that runs on it.
#[derive(Clone, Copy)]
pub(crate) struct Lua(*mut ffi::lua_State);

impl Lua {
    /// A new machine whose memory comes from `allocate`; `None` where it gave too little.
    ///
    /// # Safety
    /// `allocate` keeps the contract of `lua_Alloc` with `context`, which outlives the machine.
    pub(crate) unsafe fn open(allocate: ffi::lua_Alloc, context: *mut c_void) -> Option<Lua> {
        // SAFETY: the caller's promise is the callee's whole demand.
        let state = unsafe { ffi::lua_newstate(allocate, context) };
        (!state.is_null()).then_some(Lua(state))
    }

    /// Gives back all memory of the machine.
    ///
    /// # Safety
    /// `self` is the machine's first thread, and nothing of the machine is used from here on.
    pub(crate) unsafe fn close(self) {
        // SAFETY: the caller's promise.
        unsafe { ffi::lua_close(self.0) }
    }

    /// Values on this function's stack.
    #[inline]
    pub(crate) fn top(self) -> i32 {
        // SAFETY: `self.0` is a live thread, as for every call in this file.
        unsafe { ffi::lua_gettop(self.0) }
    }

    /// Cuts the stack, or fills it with nils, to `count` values.
    #[inline]
    pub(crate) fn set_top(self, count: i32) {
        // SAFETY: rule "slots that exist": `count` is within what was reserved.
        unsafe { ffi::lua_settop(self.0, count) }
    }

    #[inline]
    pub(crate) fn pop(self, count: i32) {
        self.set_top(-count - 1);
    }

    /// Whether `count` more values may be pushed. Raises where memory ends.
    #[inline]
    pub(crate) fn reserve(self, count: i32) -> bool {
        // SAFETY: a live thread; no other demand.
        unsafe { ffi::lua_checkstack(self.0, count) != 0 }
    }

    #[inline]
    pub(crate) fn kind(self, index: i32) -> Kind {
        // SAFETY: asks about any index, also beyond the top.
        match unsafe { ffi::lua_type(self.0, index) } {
            ffi::LUA_TNONE => Kind::None,
            ffi::LUA_TNIL => Kind::Nil,
            ffi::LUA_TBOOLEAN => Kind::Boolean,
            ffi::LUA_TLIGHTUSERDATA => Kind::LightUserdata,
            ffi::LUA_TNUMBER => Kind::Number,
            ffi::LUA_TSTRING => Kind::String,
            ffi::LUA_TTABLE => Kind::Table,
            ffi::LUA_TFUNCTION => Kind::Function,
            _ => Kind::Other,
        }
    }

    /// The word that Lua has for the kind of a value: `no value`, `nil`, `table`…
    pub(crate) fn kind_name(self, index: i32) -> &'static str {
        // SAFETY: `lua_typename` answers a terminated constant for whatever `lua_type` answers.
        let name = unsafe { CStr::from_ptr(ffi::lua_typename(self.0, ffi::lua_type(self.0, index))) };
        name.to_str().unwrap_or("value")
    }

    #[inline]
    pub(crate) fn push_nil(self) {
        // SAFETY: rule "slots that exist".
        unsafe { ffi::lua_pushnil(self.0) }
    }

    #[inline]
    pub(crate) fn push_boolean(self, value: bool) {
        // SAFETY: rule "slots that exist".
        unsafe { ffi::lua_pushboolean(self.0, c_int::from(value)) }
    }

    #[inline]
    pub(crate) fn push_number(self, value: f64) {
        // SAFETY: rule "slots that exist".
        unsafe { ffi::lua_pushnumber(self.0, value) }
    }

    /// Raises where memory ends.
    #[inline]
    pub(crate) fn push_bytes(self, bytes: &[u8]) {
        // SAFETY: rule "slots that exist"; Lua copies the bytes.
        unsafe { ffi::lua_pushlstring_(self.0, bytes.as_ptr().cast(), bytes.len()) }
    }

    #[inline]
    pub(crate) fn push_pointer<T>(self, pointer: *const T) {
        // SAFETY: rule "slots that exist"; Lua never follows the address.
        unsafe { ffi::lua_pushlightuserdata(self.0, pointer.cast_mut().cast()) }
    }

    /// Pushes the value at `index` once more.
    #[inline]
    pub(crate) fn push_copy(self, index: i32) {
        // SAFETY: rule "slots that exist".
        unsafe { ffi::lua_pushvalue(self.0, index) }
    }

    /// Pushes `function` with the topmost `upvalues` values as its own. Raises where memory ends.
    ///
    /// A function without data of its own is its type: so a plain Rust function can stand behind a C function that knows only the type.
    pub(crate) fn push_function<F: Fn(Lua) -> i32 + Copy + 'static>(self, _function: F, upvalues: i32) {
        const { assert!(size_of::<F>() == 0, "a function item, or a closure that holds nothing") };
        // SAFETY: rule "slots that exist"; `enter` keeps the contract of `lua_CFunction` as far as `F` keeps this file's rules.
        unsafe { ffi::lua_pushcclosure(self.0, enter::<F>, upvalues) }
    }

    /// Raises where memory ends.
    #[inline]
    pub(crate) fn push_table(self, array_slots: usize, hash_slots: usize) {
        let slots = |count: usize| c_int::try_from(count).unwrap_or(c_int::MAX);
        // SAFETY: rule "slots that exist".
        unsafe { ffi::lua_createtable(self.0, slots(array_slots), slots(hash_slots)) }
    }

    /// Moves the top value to `index`, and what is from there on up by one.
    #[inline]
    pub(crate) fn insert(self, index: i32) {
        // SAFETY: rule "slots that exist".
        unsafe { ffi::lua_insert(self.0, index) }
    }

    /// Pops the top value into the place `index`.
    #[inline]
    pub(crate) fn replace(self, index: i32) {
        // SAFETY: rule "slots that exist".
        unsafe { ffi::lua_replace(self.0, index) }
    }

    #[inline]
    pub(crate) fn boolean(self, index: i32) -> bool {
        // SAFETY: asks about any index.
        unsafe { ffi::lua_toboolean(self.0, index) != 0 }
    }

    /// The value as a number: a number, or a string that reads as one; 0 otherwise.
    #[inline]
    pub(crate) fn number(self, index: i32) -> f64 {
        // SAFETY: asks about any index.
        unsafe { ffi::lua_tonumber(self.0, index) }
    }

    /// Whether it is a number, or a string that reads as one.
    #[inline]
    pub(crate) fn is_number(self, index: i32) -> bool {
        // SAFETY: asks about any index.
        unsafe { ffi::lua_isnumber(self.0, index) != 0 }
    }

    /// The bytes of a string; a number is turned into one in its place, which raises where memory ends. `None` for anything else.
    ///
    /// They are valid as long as the value is somewhere on the stack: the caller sees to that.
    #[inline]
    pub(crate) fn bytes<'a>(self, index: i32) -> Option<&'a [u8]> {
        let mut length = 0;
        // SAFETY: asks about any index; where it answers an address, `length` bytes follow there until the string is collected.
        unsafe {
            let start = ffi::lua_tolstring(self.0, index, &mut length);
            (!start.is_null()).then(|| std::slice::from_raw_parts(start.cast(), length))
        }
    }

    /// What a light userdata points at, or null.
    #[inline]
    pub(crate) fn pointer<T>(self, index: i32) -> *const T {
        // SAFETY: asks about any index.
        unsafe { ffi::lua_touserdata(self.0, index).cast_const().cast() }
    }

    /// The length of a string in bytes, or one border of a table: a number `n` with something at `n` and nothing at `n + 1`.
    #[inline]
    pub(crate) fn length(self, index: i32) -> usize {
        // SAFETY: asks about any index.
        unsafe { ffi::lua_objlen(self.0, index) }
    }

    #[inline]
    pub(crate) fn raw_equal(self, left: i32, right: i32) -> bool {
        // SAFETY: asks about any index.
        unsafe { ffi::lua_rawequal(self.0, left, right) != 0 }
    }

    /// Pops a key and pushes what the table at `index` has there, asking no metatable.
    #[inline]
    pub(crate) fn raw_get(self, index: i32) {
        // SAFETY: `index` holds a table: every caller made it or looked at its kind.
        unsafe { ffi::lua_rawget_(self.0, index) }
    }

    /// Pushes what the table at `index` has at `number`, asking no metatable.
    #[inline]
    pub(crate) fn raw_get_at(self, index: i32, number: i32) {
        // SAFETY: as for `raw_get`.
        unsafe { ffi::lua_rawgeti_(self.0, index, number) }
    }

    /// Pops a value and then a key into the table at `index`, asking no metatable. Raises where memory ends, and for the keys nil and NaN.
    #[inline]
    pub(crate) fn raw_set(self, index: i32) {
        // SAFETY: as for `raw_get`.
        unsafe { ffi::lua_rawset(self.0, index) }
    }

    /// Pops a value into the table at `index`, at `number`, asking no metatable. Raises where memory ends.
    #[inline]
    pub(crate) fn raw_set_at(self, index: i32, number: i32) {
        // SAFETY: as for `raw_get`.
        unsafe { ffi::lua_rawseti_(self.0, index, number) }
    }

    /// Pops a value into the field `name` of the table at `index`, asking no metatable. Raises where memory ends.
    pub(crate) fn raw_set_field(self, index: i32, name: &str) {
        let table = self.absolute(index);
        self.push_bytes(name.as_bytes());
        self.insert(-2);
        self.raw_set(table);
    }

    /// Pushes the field `name` of the table at `index`, asking no metatable. Raises where memory ends.
    pub(crate) fn raw_get_field(self, index: i32, name: &str) {
        let table = self.absolute(index);
        self.push_bytes(name.as_bytes());
        self.raw_get(table);
    }

    /// Pops `count` strings or numbers and pushes them as one string. Raises where memory ends.
    pub(crate) fn concatenate(self, count: i32) {
        // SAFETY: rule "slots that exist".
        unsafe { ffi::lua_concat(self.0, count) }
    }

    /// Pops a key and pushes the pair after it in the table at `index`; `false`, and nothing pushed, after the last. Raises for a key that
    /// is not there.
    #[inline]
    pub(crate) fn next(self, index: i32) -> bool {
        // SAFETY: as for `raw_get`.
        unsafe { ffi::lua_next(self.0, index) != 0 }
    }

    /// Pushes the metatable of a value, if it has one.
    #[inline]
    pub(crate) fn push_metatable(self, index: i32) -> bool {
        // SAFETY: rule "slots that exist".
        unsafe { ffi::lua_getmetatable(self.0, index) != 0 }
    }

    /// Pops a table, or nil, that becomes the metatable of the value at `index`.
    pub(crate) fn set_metatable(self, index: i32) {
        // SAFETY: the top is a table or nil: every caller made it or looked at its kind.
        unsafe { ffi::lua_setmetatable(self.0, index) };
    }

    /// Pops a table that becomes what the function at `index` has for globals.
    #[inline]
    pub(crate) fn set_environment(self, index: i32) {
        // SAFETY: as for `set_metatable`.
        unsafe { ffi::lua_setfenv(self.0, index) };
    }

    /// Calls a function with the `arguments` above it and leaves `results` in their place. Raises what the function raises.
    #[inline]
    pub(crate) fn call(self, arguments: i32, results: i32) {
        // SAFETY: rule "slots that exist".
        unsafe { ffi::lua_call(self.0, arguments, results) }
    }

    /// [`call`](Lua::call) that raises nothing. The function at `handler` (0 for none) is asked about an error where it happens.
    #[inline]
    pub(crate) fn protected_call(self, arguments: i32, results: i32, handler: i32) -> Outcome {
        // SAFETY: rule "slots that exist"; errors within end here.
        outcome(unsafe { ffi::lua_pcall(self.0, arguments, results, handler) })
    }

    /// Runs `function` with `data` so that no error leaves it; where one was raised, its value is on the stack.
    ///
    /// The way into the machine from outside: unlike a protected call, it needs no memory before it protects.
    pub(crate) fn protect<T, F: Fn(Lua, &mut T) + Copy + 'static>(self, data: &mut T, _function: F) -> Outcome {
        const { assert!(size_of::<F>() == 0, "a function item, or a closure that holds nothing") };
        // SAFETY: `enter_protected` keeps the contract of `lua_CFunction`, and gets back the very pointer that is given here.
        outcome(unsafe { ffi::lua_cpcall(self.0, enter_protected::<T, F>, (&raw mut *data).cast()) })
    }

    /// Compiles `text` into a function and pushes that, or a message. The string at `name` is its name in errors: `@script` for `script:1:`.
    ///
    /// Text only: compiled code could break what Lua takes for granted.
    pub(crate) fn load(self, text: &[u8], name: i32) -> Outcome {
        if text.first() == Some(&ffi::LUA_SIGNATURE[0]) {
            self.push_bytes(b"loading Lua bytecode is not allowed");
            return Outcome::Syntax;
        }
        let mut rest = Text { start: text.as_ptr(), length: text.len() };
        // SAFETY: `read_once` answers the whole text and then its end; both outlive the call. Lua 5.1 holds the chunk's name by its mere
        // address while it reads, and on the stack the string cannot be collected meanwhile.
        outcome(unsafe {
            let name = ffi::lua_tolstring(self.0, name, std::ptr::null_mut());
            assert!(!name.is_null(), "a chunk has a name");
            ffi::lua_load(self.0, read_once, (&raw mut rest).cast(), name)
        })
    }

    /// Pops a value and keeps it in the registry; answers the number that finds it there. Raises where memory ends.
    pub(crate) fn keep(self) -> i32 {
        // SAFETY: the registry is a table; rule "slots that exist".
        unsafe { ffi::luaL_ref(self.0, REGISTRY) }
    }

    /// Forgets what [`keep`](Lua::keep) kept.
    pub(crate) fn forget(self, number: i32) {
        // SAFETY: `number` came from `keep`.
        unsafe { ffi::luaL_unref(self.0, REGISTRY, number) }
    }

    /// Pushes a new thread of this machine. Raises where memory ends.
    pub(crate) fn push_thread(self) -> Lua {
        // SAFETY: rule "slots that exist".
        Lua(unsafe { ffi::lua_newthread(self.0) })
    }

    /// Moves the topmost values to another thread of the same machine.
    pub(crate) fn give(self, other: Lua, count: i32) {
        // SAFETY: rule "slots that exist", for both.
        unsafe { ffi::lua_xmove(self.0, other.0, count) }
    }

    /// Calls `hook` after every `instructions` that this thread, or one made by it, executes.
    pub(crate) fn set_hook<F: Fn(Lua) + Copy + 'static>(self, _hook: F, instructions: i32) {
        const { assert!(size_of::<F>() == 0, "a function item, or a closure that holds nothing") };
        // SAFETY: `enter_hook` keeps the contract of `lua_Hook` as far as `F` keeps this file's rules.
        unsafe { ffi::lua_sethook(self.0, Some(enter_hook::<F>), ffi::LUA_MASKCOUNT, instructions) };
    }

    /// Pushes what one of Lua's own libraries has as its table, after it has run `open` for it.
    pub(crate) fn open_library(self, library: Library) {
        let open = match library {
            Library::Base => ffi::luaopen_base,
            Library::Table => ffi::luaopen_table,
            Library::String => ffi::luaopen_string,
            Library::Math => ffi::luaopen_math,
        };
        // SAFETY: these are Lua's own, called as Lua calls them: as a function with its name for an argument.
        unsafe { ffi::lua_pushcclosure(self.0, open, 0) };
        self.push_bytes(library.name().as_bytes());
        self.call(1, 0);
    }

    /// Runs the C function at `index` in the place of the running one, with its arguments.
    #[inline]
    pub(crate) fn become_function(self, index: i32) -> i32 {
        // SAFETY: `index` holds one of Lua's own functions without upvalues, which takes the running frame for its own.
        unsafe { ffi::lua_tocfunction(self.0, index).map_or(0, |function| function(self.0)) }
    }

    /// Where the function `level` calls below the running one stands.
    pub(crate) fn place(self, level: i32) -> Option<Place> {
        // SAFETY: plain data; zero is a value of every field.
        let mut record: ffi::lua_Debug = unsafe { std::mem::zeroed() };
        // SAFETY: a record that `lua_getstack` filled is what `lua_getinfo` asks for, and then the fields for `S` and `l` are set.
        unsafe {
            if ffi::lua_getstack(self.0, level, &mut record) == 0 {
                return None;
            }
            ffi::lua_getinfo(self.0, c"Sl".as_ptr(), &mut record);
            Some(Place { is_c: CStr::from_ptr(record.what) == c"C", line: record.currentline, source: record.source })
        }
    }

    /// Raises the top value as an error.
    pub(crate) fn raise(self) -> ! {
        // SAFETY: rule "nothing to drop".
        unsafe { ffi::lua_error(self.0) }
    }

    /// Raises a message, with the place of the Lua function that called the running one in front.
    pub(crate) fn fail(self, message: fmt::Arguments<'_>) -> ! {
        // SAFETY: pushes a string.
        unsafe { ffi::luaL_where(self.0, 1) };
        self.push_bytes(Line::of(message).as_bytes());
        self.concatenate(2);
        self.raise()
    }

    /// Raises a message about something a script named, with the place of the Lua function that called the running one in front.
    pub(crate) fn fail_about(self, before: &str, subject: &[u8], after: &str) -> ! {
        // SAFETY: pushes a string.
        unsafe { ffi::luaL_where(self.0, 1) };
        for part in [before.as_bytes(), subject, after.as_bytes()] {
            self.push_bytes(part);
        }
        self.concatenate(4);
        self.raise()
    }

    /// Raises the complaint about an argument of the running function, in Lua's words.
    pub(crate) fn refuse(self, argument: i32, complaint: fmt::Arguments<'_>) -> ! {
        self.push_bytes(Line::of(complaint).as_bytes());
        // SAFETY: rule "nothing to drop"; a string of Lua ends with a zero, and it stays on the stack.
        unsafe { ffi::luaL_argerror(self.0, argument, ffi::lua_tolstring(self.0, -1, std::ptr::null_mut())) };
        unreachable!("luaL_argerror raises")
    }

    /// An argument that must be a string. Raises otherwise.
    #[inline]
    pub(crate) fn check_bytes<'a>(self, argument: i32) -> &'a [u8] {
        let mut length = 0;
        // SAFETY: as for `bytes`; it answers no null.
        unsafe {
            let start = ffi::luaL_checklstring(self.0, argument, &mut length);
            std::slice::from_raw_parts(start.cast(), length)
        }
    }

    /// An argument that must be a number. Raises otherwise.
    #[inline]
    pub(crate) fn check_number(self, argument: i32) -> f64 {
        // SAFETY: rule "nothing to drop".
        unsafe { ffi::luaL_checknumber(self.0, argument) }
    }

    /// An argument that must be a table. Raises otherwise.
    #[inline]
    pub(crate) fn check_table(self, argument: i32) {
        // SAFETY: rule "nothing to drop".
        unsafe { ffi::luaL_checktype(self.0, argument, ffi::LUA_TTABLE) }
    }

    /// An argument that must be there. Raises otherwise.
    #[inline]
    pub(crate) fn check_any(self, argument: i32) {
        // SAFETY: rule "nothing to drop".
        unsafe { ffi::luaL_checkany(self.0, argument) }
    }

    /// Collects all garbage now. Takes time in proportion to what is alive.
    pub(crate) fn collect(self) {
        // SAFETY: a live thread; no other demand.
        unsafe { ffi::lua_gc(self.0, ffi::LUA_GCCOLLECT, 0) };
    }

    /// Sets how far memory may grow between two collections, in percent of what was alive after the last.
    pub(crate) fn set_pause(self, percent: i32) {
        // SAFETY: a live thread; no other demand.
        unsafe { ffi::lua_gc(self.0, ffi::LUA_GCSETPAUSE, percent) };
    }

    /// An index from the bottom, which pushing does not shift.
    #[inline]
    pub(crate) fn absolute(self, index: i32) -> i32 {
        if index < 0 && index > REGISTRY { self.top() + index + 1 } else { index }
    }
}

/// Lua's own libraries that have something for scripts.
#[derive(Clone, Copy)]
pub(crate) enum Library {
    Base,
    Table,
    String,
    Math,
}

impl Library {
    fn name(self) -> &'static str {
        match self {
            Library::Base => "",
            Library::Table => "table",
            Library::String => "string",
            Library::Math => "math",
        }
    }
}

/// Text that `lua_load` has not read.
struct Text {
    start: *const u8,
    length: usize,
}

/// A message under way, in a frame that may be jumped over.
struct Line {
    bytes: [u8; 512],
    length: usize,
}

impl Line {
    /// A message that is too long is cut.
    fn of(message: fmt::Arguments<'_>) -> Line {
        let mut line = Line { bytes: [0; 512], length: 0 };
        let _ = line.write_fmt(message);
        line
    }

    fn as_bytes(&self) -> &[u8] {
        &self.bytes[..self.length]
    }
}

impl Write for Line {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        let room = &mut self.bytes[self.length..];
        let count = text.len().min(room.len());
        room[..count].copy_from_slice(&text.as_bytes()[..count]);
        self.length += count;
        if count == text.len() { Ok(()) } else { Err(fmt::Error) }
    }
}

fn outcome(status: c_int) -> Outcome {
    match status {
        ffi::LUA_OK => Outcome::Done,
        ffi::LUA_ERRSYNTAX => Outcome::Syntax,
        ffi::LUA_ERRMEM => Outcome::OutOfMemory,
        ffi::LUA_ERRERR => Outcome::HandlerFailed,
        _ => Outcome::Failed,
    }
}

unsafe extern "C-unwind" fn enter<F: Fn(Lua) -> i32 + Copy + 'static>(state: *mut ffi::lua_State) -> c_int {
    // SAFETY: `push_function` let only types without data pass, and one of them was given to it.
    let function = unsafe { std::ptr::NonNull::<F>::dangling().read() };
    function(Lua(state))
}

unsafe extern "C-unwind" fn enter_protected<T, F: Fn(Lua, &mut T) + Copy + 'static>(state: *mut ffi::lua_State) -> c_int {
    // SAFETY: as in `enter`, by `protect`, whose borrow of the data lasts until this returns.
    let (function, data) = unsafe { (std::ptr::NonNull::<F>::dangling().read(), &mut *ffi::lua_touserdata(state, 1).cast::<T>()) };
    let lua = Lua(state);
    lua.reserve(PROTECTED_SLOTS);
    function(lua, data);
    0
}

unsafe extern "C-unwind" fn enter_hook<F: Fn(Lua) + Copy + 'static>(state: *mut ffi::lua_State, _: *mut ffi::lua_Debug) {
    // SAFETY: as in `enter`, by `set_hook`.
    let hook = unsafe { std::ptr::NonNull::<F>::dangling().read() };
    hook(Lua(state));
}

unsafe extern "C-unwind" fn read_once(_: *mut ffi::lua_State, text: *mut c_void, length: *mut usize) -> *const std::ffi::c_char {
    // SAFETY: `load` passes its `Text`, alive until `lua_load` returns; Lua passes a place for the length.
    unsafe {
        let text = &mut *text.cast::<Text>();
        *length = std::mem::take(&mut text.length);
        text.start.cast()
    }
}
