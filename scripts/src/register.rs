//! `redis.register_function`, the one thing that a library can do while it is loaded.

use crate::coroutine::ScriptCoroutine;
use crate::library::{Registered, check_name};
use crate::lua::{Kind, Lua};
use crate::redis::complain;
use crate::shebang::Flags;
use crate::vm::Vm;

const NAMED_ONLY: &str =
    "calling redis.register_function with a single argument is only applicable to Lua table (representing named arguments).";

/// `redis.register_function(name, function)` or `redis.register_function{function_name=…, callback=…, description=…, flags={…}}`
pub(crate) fn register_function(lua: Lua) -> i32 {
    let Some(seat) = Vm::of_upvalue(lua).seat().filter(|seat| seat.is_loading()) else {
        complain(lua, "redis.register_function can only be called on FUNCTION LOAD command");
    };
    match lua.top() {
        1 => read_named(lua),
        2 => {
            if !is_text(lua, 1) {
                complain(lua, "first argument to redis.register_function must be a string");
            }
            if lua.kind(2) != Kind::Function {
                complain(lua, "second argument to redis.register_function must be a function");
            }
            lua.push_nil();
            lua.push_nil();
        }
        _ => complain(lua, "wrong number of arguments to redis.register_function"),
    }
    add(lua, seat)
}

fn is_text(lua: Lua, index: i32) -> bool {
    matches!(lua.kind(index), Kind::String | Kind::Number)
}

/// Leaves name, function, description and flags, or nil for each, in the first four places.
fn read_named(lua: Lua) {
    if lua.kind(1) != Kind::Table {
        complain(lua, NAMED_ONLY);
    }
    // 1 to 4 as said, the table behind them.
    for _ in 0..4 {
        lua.push_nil();
        lua.insert(1);
    }
    lua.push_nil();
    while lua.next(5) {
        if !is_text(lua, -2) {
            complain(lua, "named argument key given to redis.register_function is not a string");
        }
        // A copy: turning a number into text in its place would lose `next` its way.
        lua.push_copy(-2);
        let key = lua.bytes(-1).unwrap_or_default();
        let place = if key.eq_ignore_ascii_case(b"function_name") {
            if !is_text(lua, -2) {
                complain(lua, "function_name argument given to redis.register_function must be a string");
            }
            1
        } else if key.eq_ignore_ascii_case(b"callback") {
            if lua.kind(-2) != Kind::Function {
                complain(lua, "callback argument given to redis.register_function must be a function");
            }
            2
        } else if key.eq_ignore_ascii_case(b"description") {
            if !is_text(lua, -2) {
                complain(lua, "description argument given to redis.register_function must be a string");
            }
            3
        } else if key.eq_ignore_ascii_case(b"flags") {
            if lua.kind(-2) != Kind::Table {
                complain(lua, "flags argument to redis.register_function must be a table representing function flags");
            }
            4
        } else {
            complain(lua, "unknown argument given to redis.register_function");
        };
        lua.pop(1);
        lua.replace(place);
    }
    if lua.kind(1) == Kind::Nil {
        complain(lua, "redis.register_function must get a function name argument");
    }
    if lua.kind(2) == Kind::Nil {
        complain(lua, "redis.register_function must get a callback argument");
    }
}

fn read_flags(lua: Lua) -> Flags {
    let mut flags = Flags { declared: true, ..Flags::default() };
    if lua.kind(4) == Kind::Table {
        for number in 1.. {
            lua.raw_get_at(4, number);
            if lua.kind(-1) == Kind::Nil {
                break;
            }
            let known = is_text(lua, -1) && flags.set(lua.bytes(-1).unwrap_or_default());
            if !known {
                complain(lua, "unknown flag given");
            }
            lua.pop(1);
        }
    }
    flags
}

fn add(lua: Lua, seat: &ScriptCoroutine) -> i32 {
    let flags = read_flags(lua);
    let name = lua.bytes(1).unwrap_or_default();
    if let Err(rule) = check_name(name) {
        complain(lua, rule);
    }
    if seat.registered().iter().any(|registered| *registered.name == *name) {
        complain(lua, "Function already exists in the library");
    }
    lua.push_copy(2);
    let function = lua.keep();
    // From here on nothing raises: a description was made text above, or is none.
    let description = if lua.kind(3) == Kind::Nil { None } else { lua.bytes(3) };
    seat.registered().push(Registered { name: name.into(), description: description.map(Box::from), flags, function });
    0
}
