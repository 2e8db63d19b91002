//! `redis.register_function`, which a library calls while loading.

use crate::coroutine::ScriptCoroutine;
use crate::library::{Code, Registered, check_name};
use crate::lua::{Kind, Lua};
use crate::redis::raise_error;
use crate::shebang::Flags;
use crate::vm::Vm;

const NAMED_ONLY: &str = "calling redis.register_function with a single argument is only \
    applicable to Lua table (representing named arguments).";

/// `redis.register_function(name, function)` or `redis.register_function{function_name=…,
/// callback=…, description=…, flags={…}}`
pub(crate) fn register_function(lua: Lua) -> i32 {
    let Some(coroutine) = Vm::of_upvalue(lua)
        .coroutine()
        .filter(|coroutine| coroutine.is_loading())
    else {
        raise_error(
            lua,
            "redis.register_function can only be called on FUNCTION LOAD command",
        );
    };
    match lua.top() {
        1 => read_named(lua),
        2 => {
            if !is_text(lua, 1) {
                raise_error(
                    lua,
                    "first argument to redis.register_function must be a string",
                );
            }
            if lua.kind(2) != Kind::Function {
                raise_error(
                    lua,
                    "second argument to redis.register_function must be a function",
                );
            }
            lua.push_nil();
            lua.push_nil();
        }
        _ => raise_error(lua, "wrong number of arguments to redis.register_function"),
    }
    add(lua, coroutine)
}

fn is_text(lua: Lua, index: i32) -> bool {
    matches!(lua.kind(index), Kind::String | Kind::Number)
}

/// Unpacks the named-argument table into slots 1 to 4: name, callback, description and flags, with
/// nil for any that is absent.
fn read_named(lua: Lua) {
    if lua.kind(1) != Kind::Table {
        raise_error(lua, NAMED_ONLY);
    }
    // Make room for slots 1 to 4, moving the table to slot 5.
    for _ in 0..4 {
        lua.push_nil();
        lua.insert(1);
    }
    lua.push_nil();
    while lua.next(5) {
        if !is_text(lua, -2) {
            raise_error(
                lua,
                "named argument key given to redis.register_function is not a string",
            );
        }
        // Use a copy, because converting a numeric key to a string in place would break `next`.
        lua.push_copy(-2);
        let key = lua.bytes(-1).unwrap_or_default();
        let slot = if key.eq_ignore_ascii_case(b"function_name") {
            if !is_text(lua, -2) {
                raise_error(
                    lua,
                    "function_name argument given to redis.register_function must be a string",
                );
            }
            1
        } else if key.eq_ignore_ascii_case(b"callback") {
            if lua.kind(-2) != Kind::Function {
                raise_error(
                    lua,
                    "callback argument given to redis.register_function must be a function",
                );
            }
            2
        } else if key.eq_ignore_ascii_case(b"description") {
            if !is_text(lua, -2) {
                raise_error(
                    lua,
                    "description argument given to redis.register_function must be a string",
                );
            }
            3
        } else if key.eq_ignore_ascii_case(b"flags") {
            if lua.kind(-2) != Kind::Table {
                raise_error(
                    lua,
                    "flags argument to redis.register_function must be a table representing \
                     function flags",
                );
            }
            4
        } else {
            raise_error(lua, "unknown argument given to redis.register_function");
        };
        lua.pop(1);
        lua.replace(slot);
    }
    if lua.kind(1) == Kind::Nil {
        raise_error(
            lua,
            "redis.register_function must get a function name argument",
        );
    }
    if lua.kind(2) == Kind::Nil {
        raise_error(lua, "redis.register_function must get a callback argument");
    }
}

fn read_flags(lua: Lua) -> Flags {
    let mut flags = Flags {
        declared: true,
        ..Flags::default()
    };
    if lua.kind(4) == Kind::Table {
        for number in 1.. {
            lua.raw_get_at(4, number);
            if lua.kind(-1) == Kind::Nil {
                break;
            }
            let known = is_text(lua, -1) && flags.set(lua.bytes(-1).unwrap_or_default());
            if !known {
                raise_error(lua, "unknown flag given");
            }
            lua.pop(1);
        }
    }
    flags
}

fn add(lua: Lua, coroutine: &ScriptCoroutine) -> i32 {
    let flags = read_flags(lua);
    let name = lua.bytes(1).unwrap_or_default();
    if let Err(rule) = check_name(name) {
        raise_error(lua, rule);
    }
    if coroutine
        .registered()
        .iter()
        .any(|registered| registered.name.eq_ignore_ascii_case(name))
    {
        raise_error(lua, "Function already exists in the library");
    }
    let description = if lua.kind(3) == Kind::Nil {
        None
    } else {
        lua.bytes(3)
    };
    lua.push_copy(2);
    // Nothing raises after this, so the reference cannot leak.
    let code = Code::Lua(lua.add_ref());
    coroutine.registered().push(Registered {
        name: name.into(),
        description: description.map(Box::from),
        flags,
        code,
    });
    0
}
