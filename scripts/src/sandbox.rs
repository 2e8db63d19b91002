//! What a script finds in Lua: the globals, and the fence around them.
//!
//! Scripts share one machine, so none may leave anything behind for the next. In Lua 5.1 nothing can be made read-only; here each table
//! that all share is hidden behind an empty one, which answers for it and refuses to be written. The functions that go around such
//! answers (`rawset`, `table.insert`, …) are replaced by ones that know an empty table of this kind when they see it.
//!
//! Also replaced is what could hold a core, or more than its share of memory, within a single call.

use crate::coroutine::{self, ScriptCoroutine};
use crate::host::Host;
use crate::lua::{EVERY_RESULT, GLOBALS, Kind, Library, Lua, Outcome, REGISTRY, upvalue};
use crate::vm::{Settings, Vm};
use crate::{bits, json, lib_struct, msgpack, redis};

/// At 1 in a metatable: its table stands for a shared one, which is at 2.
static FENCE: u8 = 0;
/// Where the registry has the globals that every environment begins with.
static ORIGINALS: u8 = 0;

/// Where the registry has the environment of libraries, and the two tables that can be behind it.
static LIBRARIES_ENVIRONMENT: u8 = 0;
static ONCE_LOADED: u8 = 0;
static WHILE_LOADING: u8 = 0;

/// What of Lua's own globals scripts have as it is.
const BUILTINS: &[&str] =
    &["assert", "error", "gcinfo", "getfenv", "ipairs", "rawequal", "select", "tonumber", "tostring", "type", "_VERSION"];

/// Parts of a pattern that Lua follows by a call within a call; that many fit on a seat's stack.
const PATTERN_PARTS_MAX: usize = 5_000;

/// Pushes the table of a library.
type PushTable = fn(Lua, &Vm);

/// Libraries of ours, by the names that Redis gives them.
const LIBRARIES: [(&str, PushTable); 4] =
    [("bit", bits::push_table), ("cjson", json::push_table), ("cmsgpack", msgpack::push_table), ("struct", lib_struct::push_table)];

const MODIFIED: &[u8] = b"Attempt to modify a readonly table";

/// Fills a new machine.
pub(crate) fn install(lua: Lua, machine: &Vm, settings: &Settings) {
    for library in [Library::Base, Library::Table, Library::String, Library::Math] {
        lua.open_library(library);
    }
    lua.push_table(0, 64);
    let originals = lua.top();
    for name in BUILTINS {
        lua.raw_get_field(GLOBALS, name);
        lua.raw_set_field(originals, name);
    }
    install_functions(lua, originals);
    install_libraries(lua, originals, machine);
    for (name, push) in LIBRARIES {
        push(lua, machine);
        push_fenced(lua);
        lua.raw_set_field(originals, name);
    }
    redis::push_table(lua, machine, settings);
    push_fenced(lua);
    lua.push_copy(-1);
    lua.raw_set_field(originals, "redis");
    lua.raw_set_field(originals, "server");
    lua.push_pointer(&raw const ORIGINALS);
    lua.push_copy(originals);
    lua.raw_set(REGISTRY);
    install_library_environment(lua, machine, settings);
}

/// Pushes a new environment, and the table of globals behind it.
pub(crate) fn push_environment(lua: Lua, _machine: &Vm) {
    lua.push_table(0, 64);
    let globals = lua.top();
    lua.push_pointer(&raw const ORIGINALS);
    lua.raw_get(REGISTRY);
    lua.push_nil();
    while lua.next(-2) {
        lua.push_copy(-2);
        lua.insert(-2);
        lua.raw_set(globals);
    }
    lua.pop(1);
    lua.push_table(0, 1);
    lua.push_function(report_missing, 0);
    lua.raw_set_field(-2, "__index");
    lua.push_copy(-1);
    lua.set_metatable(globals);
    // The metatable that scripts see has no way to the globals themselves.
    push_fenced(lua);
    lua.push_copy(globals);
    push_fenced(lua);
    let environment = lua.top();
    lua.push_metatable(environment);
    lua.push_copy(-3);
    lua.raw_set_field(-2, "__metatable");
    lua.pop(1);
    lua.push_copy(environment);
    lua.raw_set_field(globals, "_G");
    lua.replace(globals + 1);
    lua.insert(globals);
}

/// Makes the environment that all libraries have. What is behind it changes: see [`switch_library_globals`].
fn install_library_environment(lua: Lua, machine: &Vm, settings: &Settings) {
    push_environment(lua, machine);
    let globals = lua.top();
    lua.push_table(0, 2);
    redis::push_loading_table(lua, machine, settings);
    push_missing_reported(lua);
    push_fenced(lua);
    for name in ["redis", "server"] {
        lua.push_copy(-1);
        lua.raw_set_field(globals + 1, name);
    }
    lua.pop(1);
    push_missing_reported(lua);
    for key in [&raw const WHILE_LOADING, &raw const ONCE_LOADED, &raw const LIBRARIES_ENVIRONMENT] {
        lua.push_pointer(key);
        lua.insert(-2);
        lua.raw_set(REGISTRY);
    }
}

/// Pushes the environment of libraries.
pub(crate) fn push_library_environment(lua: Lua) {
    lua.push_pointer(&raw const LIBRARIES_ENVIRONMENT);
    lua.raw_get(REGISTRY);
}

/// Shows libraries what they may use: while one is loaded nothing but `redis.register_function` and the log, and all of it later.
pub(crate) fn switch_library_globals(lua: Lua, loading: bool) {
    push_library_environment(lua);
    lua.push_metatable(-1);
    lua.push_pointer(if loading { &raw const WHILE_LOADING } else { &raw const ONCE_LOADED });
    lua.raw_get(REGISTRY);
    lua.raw_set_field(-2, "__index");
    lua.pop(2);
}

/// Gives the table on top a metatable that refuses what is not there.
fn push_missing_reported(lua: Lua) {
    lua.push_table(0, 1);
    lua.push_function(report_missing, 0);
    lua.raw_set_field(-2, "__index");
    lua.set_metatable(-2);
}

/// Replaces the table on top by an empty one that stands for it.
pub(crate) fn push_fenced(lua: Lua) {
    let hidden = lua.top();
    lua.push_table(0, 0);
    lua.push_table(2, 3);
    lua.push_pointer(&raw const FENCE);
    lua.raw_set_at(-2, 1);
    lua.push_copy(hidden);
    lua.raw_set_at(-2, 2);
    lua.push_copy(hidden);
    lua.raw_set_field(-2, "__index");
    lua.push_function(|lua| lua.fail(format_args!("Attempt to modify a readonly table")), 0);
    lua.raw_set_field(-2, "__newindex");
    lua.set_metatable(-2);
    lua.replace(hidden);
}

/// Whether the value at `index` stands for a shared table.
fn is_fenced(lua: Lua, index: i32) -> bool {
    if !lua.push_metatable(index) {
        return false;
    }
    lua.raw_get_at(-1, 1);
    let fenced = lua.pointer::<u8>(-1) == &raw const FENCE;
    lua.pop(2);
    fenced
}

/// Puts the hidden table into the place of the one that stands for it. Only for functions that read.
fn see_behind(lua: Lua, index: i32) {
    if is_fenced(lua, index) {
        lua.push_metatable(index);
        lua.raw_get_at(-1, 2);
        lua.replace(index);
        lua.pop(1);
    }
}

fn refuse_fenced(lua: Lua, index: i32) {
    if is_fenced(lua, index) {
        lua.push_bytes(MODIFIED);
        lua.raise();
    }
}

/// Puts `function` in front of the one with this name in the table on top, which becomes its first upvalue.
fn wrap<F: Fn(Lua) -> i32 + Copy + 'static>(lua: Lua, name: &str, function: F) {
    lua.raw_get_field(-1, name);
    lua.push_function(function, 1);
    lua.raw_set_field(-2, name);
}

fn set<F: Fn(Lua) -> i32 + Copy + 'static>(lua: Lua, table: i32, name: &str, function: F) {
    lua.push_function(function, 0);
    lua.raw_set_field(table, name);
}

fn install_functions(lua: Lua, originals: i32) {
    lua.push_copy(GLOBALS);
    // `newproxy` is not here: it gives finalizers, which would run in the middle of other scripts.
    wrap(lua, "collectgarbage", collect_garbage);
    wrap(lua, "getmetatable", get_metatable);
    wrap(lua, "rawget", |lua| {
        see_behind(lua, 1);
        lua.become_function(upvalue(1))
    });
    for name in ["rawset", "setmetatable"] {
        wrap(lua, name, change_first);
    }
    wrap(lua, "setfenv", set_environment);
    for name in ["collectgarbage", "getmetatable", "rawget", "rawset", "setfenv", "setmetatable"] {
        lua.raw_get_field(-1, name);
        lua.raw_set_field(originals, name);
    }
    lua.pop(1);
    set(lua, originals, "load", load);
    set(lua, originals, "loadstring", load_string);
    set(lua, originals, "next", next);
    lua.raw_get_field(originals, "next");
    lua.push_function(pairs, 1);
    lua.raw_set_field(originals, "pairs");
    set(lua, originals, "pcall", protected_call);
    set(lua, originals, "unpack", unpack);
    set(lua, originals, "xpcall", protected_call_with_handler);
}

fn install_libraries(lua: Lua, originals: i32, machine: &Vm) {
    lua.raw_get_field(GLOBALS, "coroutine");
    wrap(lua, "resume", end_if_killed);
    push_fenced(lua);
    lua.raw_set_field(originals, "coroutine");

    lua.raw_get_field(GLOBALS, "math");
    set(lua, lua.top(), "random", random);
    set(lua, lua.top(), "randomseed", random_seed);
    push_fenced(lua);
    lua.raw_set_field(originals, "math");

    lua.raw_get_field(GLOBALS, "table");
    for name in ["insert", "remove", "sort"] {
        wrap(lua, name, change_first);
    }
    push_fenced(lua);
    lua.raw_set_field(originals, "table");

    lua.push_table(0, 1);
    set(lua, lua.top(), "clock", clock);
    push_fenced(lua);
    lua.raw_set_field(originals, "os");

    lua.raw_get_field(GLOBALS, "string");
    for name in ["find", "gfind", "gmatch", "gsub", "match"] {
        wrap(lua, name, match_pattern);
    }
    lua.push_pointer::<Vm>(machine);
    lua.push_function(repeat, 1);
    lua.raw_set_field(-2, "rep");
    // Methods of strings come from the table itself, and scripts see a metatable that leads to the fence.
    lua.push_copy(-1);
    push_fenced(lua);
    lua.push_copy(-1);
    lua.raw_set_field(originals, "string");
    lua.push_table(0, 1);
    lua.insert(-2);
    lua.raw_set_field(-2, "__index");
    push_fenced(lua);
    lua.push_bytes(b"");
    lua.push_metatable(-1);
    lua.push_copy(-3);
    lua.raw_set_field(-2, "__metatable");
    lua.pop(4);
}

fn report_missing(lua: Lua) -> i32 {
    match lua.bytes(2) {
        Some(name) => lua.fail_about("Script attempted to access nonexistent global variable '", name, "'"),
        None => lua.fail(format_args!("global variable name must be a string, not a {}", lua.kind_name(2))),
    }
}

/// For functions that write into their first argument behind its metatable's back.
fn change_first(lua: Lua) -> i32 {
    refuse_fenced(lua, 1);
    lua.become_function(upvalue(1))
}

fn get_metatable(lua: Lua) -> i32 {
    if lua.kind(1) == Kind::Table && is_fenced(lua, 1) {
        lua.push_metatable(1);
        lua.raw_get_field(-1, "__metatable");
        return 1;
    }
    lua.become_function(upvalue(1))
}

fn set_environment(lua: Lua) -> i32 {
    if lua.is_number(1) && lua.number(1) == 0.0 {
        // The thread's own globals outlive the script.
        lua.fail(format_args!("'setfenv' cannot change environment of given object"));
    }
    lua.become_function(upvalue(1))
}

fn collect_garbage(lua: Lua) -> i32 {
    match lua.bytes(1) {
        // How memory is managed concerns all scripts.
        Some(b"stop" | b"restart" | b"setpause" | b"setstepmul") => {
            lua.push_number(0.0);
            1
        }
        _ => lua.become_function(upvalue(1)),
    }
}

fn next(lua: Lua) -> i32 {
    lua.check_table(1);
    lua.set_top(2);
    see_behind(lua, 1);
    if lua.next(1) {
        return 2;
    }
    lua.push_nil();
    1
}

fn pairs(lua: Lua) -> i32 {
    lua.check_table(1);
    lua.push_copy(upvalue(1));
    lua.push_copy(1);
    lua.push_nil();
    3
}

/// `unpack(list [, from [, to]])`.
fn unpack(lua: Lua) -> i32 {
    lua.check_table(1);
    let bound = |argument, default| match lua.kind(argument) {
        Kind::None | Kind::Nil => default,
        _ => lua.check_number(argument) as i64 as i32,
    };
    let from = bound(2, 1);
    let to = bound(3, i32::try_from(lua.length(1)).unwrap_or(i32::MAX));
    if from > to {
        return 0;
    }
    let count = i64::from(to) - i64::from(from) + 1;
    let Some(count) = i32::try_from(count).ok().filter(|count| lua.reserve(*count)) else {
        lua.fail(format_args!("too many results to unpack"));
    };
    for number in from..=to {
        lua.raw_get_at(1, number);
    }
    count
}

/// `pcall`, which gives the message of an error that a command raised, not its table: scripts written for Redis before 7 expect that.
fn protected_call(lua: Lua) -> i32 {
    lua.check_any(1);
    lua.push_boolean(true);
    lua.insert(1);
    if lua.protected_call(lua.top() - 2, EVERY_RESULT, 0) == Outcome::Done {
        return lua.top();
    }
    raise_if_killed(lua);
    if lua.kind(-1) == Kind::Table {
        lua.raw_get_field(-1, "err");
        if matches!(lua.kind(-1), Kind::String | Kind::Number) {
            lua.replace(-2);
        } else {
            lua.pop(1);
        }
    }
    lua.push_boolean(false);
    lua.insert(-2);
    2
}

/// `xpcall(function, handler)`
fn protected_call_with_handler(lua: Lua) -> i32 {
    lua.check_any(2);
    lua.set_top(2);
    // Lua asks the handler within whatever raised the error. Where that was our hook there are no further hooks, so a handler of the
    // script's own could hold the core for ever: it is not asked then.
    lua.push_function(
        |lua| {
            if !is_killed(lua) {
                lua.push_copy(upvalue(1));
                lua.insert(1);
                lua.call(lua.top() - 1, 1);
            }
            1
        },
        1,
    );
    lua.insert(1);
    let outcome = lua.protected_call(0, EVERY_RESULT, 1);
    raise_if_killed(lua);
    lua.push_boolean(outcome == Outcome::Done);
    lua.replace(1);
    lua.top()
}

/// For functions that catch errors: a script that has been killed must not go on by them.
fn end_if_killed(lua: Lua) -> i32 {
    let results = lua.become_function(upvalue(1));
    raise_if_killed(lua);
    results
}

fn is_killed(lua: Lua) -> bool {
    Vm::of(lua).seat().is_some_and(ScriptCoroutine::is_killed)
}

fn raise_if_killed(lua: Lua) {
    if is_killed(lua) {
        coroutine::raise_killed(lua);
    }
}

fn load_string(lua: Lua) -> i32 {
    let text = lua.check_bytes(1);
    let name = if matches!(lua.kind(2), Kind::None | Kind::Nil) { 1 } else { 2 };
    lua.check_bytes(name);
    finish_load(lua, lua.load(text, name))
}

/// `load(function [, name])`: the function gives the text piece by piece.
fn load(lua: Lua) -> i32 {
    if lua.kind(1) != Kind::Function {
        lua.refuse(1, format_args!("function expected"));
    }
    lua.set_top(2);
    if lua.kind(2) == Kind::Nil {
        lua.push_bytes(b"=(load)");
        lua.replace(2);
    }
    lua.check_bytes(2);
    lua.push_table(0, 0);
    let mut count = 0;
    loop {
        lua.push_copy(1);
        let outcome = lua.protected_call(0, 1, 0);
        raise_if_killed(lua);
        if outcome != Outcome::Done {
            return finish_load(lua, outcome);
        }
        match lua.kind(-1) {
            Kind::Nil => break,
            Kind::String if lua.length(-1) == 0 => break,
            Kind::String | Kind::Number => {
                count += 1;
                lua.raw_set_at(3, count);
            }
            _ => {
                lua.push_bytes(b"reader function must return a string");
                return finish_load(lua, Outcome::Failed);
            }
        }
    }
    let text = Vm::of(lua).scratch();
    for number in 1..=count {
        lua.raw_get_at(3, number);
        text.extend_from_slice(lua.bytes(-1).unwrap_or_default());
        lua.pop(1);
    }
    finish_load(lua, lua.load(text, 2))
}

fn finish_load(lua: Lua, outcome: Outcome) -> i32 {
    if outcome == Outcome::Done {
        return 1;
    }
    lua.push_nil();
    lua.insert(-2);
    2
}

/// For functions whose second argument is a pattern.
fn match_pattern(lua: Lua) -> i32 {
    if let Some(pattern) = lua.bytes(2)
        && pattern.len() > PATTERN_PARTS_MAX
        && pattern.iter().filter(|byte| b"?*+-()".contains(byte)).count() > PATTERN_PARTS_MAX
    {
        lua.fail(format_args!("pattern too complex"));
    }
    lua.become_function(upvalue(1))
}

/// `string.rep`
fn repeat(lua: Lua) -> i32 {
    let machine = Vm::of_upvalue(lua);
    let part = lua.check_bytes(1);
    let count = usize::try_from(lua.check_number(2) as i64).unwrap_or(0);
    let bytes = part.len().saturating_mul(count);
    if bytes > machine.output_bytes_max() {
        lua.fail(format_args!("not enough memory for a string of {bytes} bytes"));
    }
    let text = machine.scratch();
    if let [byte] = part {
        text.resize(count, *byte);
    } else if bytes > 0 {
        text.reserve(bytes);
        for _ in 0..count {
            text.extend_from_slice(part);
        }
    }
    lua.push_bytes(text);
    1
}

/// `math.random`
fn random(lua: Lua) -> i32 {
    let machine = Vm::of(lua);
    if machine.seat().is_none() {
        lua.fail(format_args!("math.random can only be called inside a script invocation"));
    }
    let drawn = machine.draw();
    let whole = |argument| f64::from(lua.check_number(argument) as i64 as i32);
    let value = match lua.top() {
        0 => drawn,
        1 => {
            let to = whole(1);
            if to < 1.0 {
                lua.refuse(1, format_args!("interval is empty"));
            }
            (drawn * to).floor() + 1.0
        }
        2 => {
            let (from, to) = (whole(1), whole(2));
            if from > to {
                lua.refuse(2, format_args!("interval is empty"));
            }
            (drawn * (to - from + 1.0)).floor() + from
        }
        _ => lua.fail(format_args!("wrong number of arguments")),
    };
    lua.push_number(value);
    1
}

/// `math.randomseed`
fn random_seed(lua: Lua) -> i32 {
    let machine = Vm::of(lua);
    if machine.seat().is_none() {
        lua.fail(format_args!("math.randomseed can only be called inside a script invocation"));
    }
    machine.seed(lua.check_number(1) as i64 as i32);
    0
}

/// `os.clock`
fn clock(lua: Lua) -> i32 {
    let seconds = Vm::of(lua).seat().and_then(|seat| seat.host()).map_or(0.0, Host::clock_seconds);
    lua.push_number(seconds);
    1
}
