//! The table that scripts know as `redis` and as `server`.
//!
//! Its functions hold the machine's address as their first upvalue and the names of [`Field`] behind it.

use crate::coroutine::ScriptCoroutine;
use crate::digest::digest_of;
use crate::field::{self, Field};
use crate::host::Level;
use crate::lua::{Kind, Lua};
use crate::register::register_function;
use crate::resp_to_lua;
use crate::vm::{Settings, Vm};

/// Names and numbers of `redis.log`'s levels.
const LEVELS: [(&str, Level); 4] =
    [("LOG_DEBUG", Level::Debug), ("LOG_VERBOSE", Level::Verbose), ("LOG_NOTICE", Level::Notice), ("LOG_WARNING", Level::Warning)];

/// Names and bits of what `redis.set_repl` takes.
const REPLICATION: [(&str, u8); 5] = [("REPL_NONE", 0), ("REPL_AOF", 1), ("REPL_SLAVE", 2), ("REPL_REPLICA", 2), ("REPL_ALL", 3)];

/// Pushes the table.
pub(crate) fn push_table(lua: Lua, machine: &Vm, settings: &Settings) {
    lua.push_table(0, 32);
    push_constants(lua, settings);
    set(lua, machine, "call", |lua| command(lua, true));
    set(lua, machine, "pcall", |lua| command(lua, false));
    set(lua, machine, "log", log);
    set(lua, machine, "sha1hex", sha1hex);
    set(lua, machine, "error_reply", error_reply);
    set(lua, machine, "status_reply", status_reply);
    set(lua, machine, "setresp", set_resp);
    set(lua, machine, "set_repl", set_replication);
    set(lua, machine, "acl_check_cmd", check_permission);
    // All replication is by effects, as since Redis 7, and there is no debugger: these answer as there.
    set(lua, machine, "replicate_commands", |lua| answer(lua, true));
    set(lua, machine, "breakpoint", |lua| answer(lua, false));
    set(lua, machine, "debug", |_| 0);
}

/// Pushes what a library has for it while it is loaded.
pub(crate) fn push_loading_table(lua: Lua, machine: &Vm, settings: &Settings) {
    lua.push_table(0, 16);
    push_constants(lua, settings);
    set(lua, machine, "log", log);
    set(lua, machine, "register_function", register_function);
}

fn push_constants(lua: Lua, settings: &Settings) {
    for (name, level) in LEVELS {
        lua.push_number(f64::from(level as u8));
        lua.raw_set_field(-2, name);
    }
    for (name, bits) in REPLICATION {
        lua.push_number(f64::from(bits));
        lua.raw_set_field(-2, name);
    }
    lua.push_bytes(settings.version.as_bytes());
    lua.raw_set_field(-2, "REDIS_VERSION");
    let number = settings.version.split('.').fold(0, |number, part| number << 8 | part.parse::<u32>().unwrap_or(0));
    lua.push_number(f64::from(number));
    lua.raw_set_field(-2, "REDIS_VERSION_NUM");
}

/// Sets a field of the table on top to a function with the upvalues that this file's functions need.
fn set<F: Fn(Lua) -> i32 + Copy + 'static>(lua: Lua, machine: &Vm, name: &str, function: F) {
    lua.push_pointer::<Vm>(machine);
    let names = field::push_names(lua);
    lua.push_function(function, 1 + names);
    lua.raw_set_field(-2, name);
}

fn answer(lua: Lua, yes: bool) -> i32 {
    lua.push_boolean(yes);
    1
}

/// Raises `{err = "ERR …"}`.
pub(crate) fn complain(lua: Lua, text: &str) -> ! {
    resp_to_lua::push_complaint(lua, text);
    lua.raise()
}

/// `redis.call`, which raises errors, and `redis.pcall`, which returns them.
#[inline]
fn command(lua: Lua, raises: bool) -> i32 {
    let Some(seat) = Vm::of_upvalue(lua).seat() else {
        complain(lua, "redis.call/pcall can only be called inside a script invocation");
    };
    let words = match words(lua, seat) {
        Ok(words) => words,
        Err(complaint) => {
            resp_to_lua::push_complaint(lua, complaint);
            return if raises { lua.raise() } else { 1 };
        }
    };
    let reply = seat.call(lua, words);
    // The words are not needed any more, and their places are.
    lua.set_top(0);
    resp_to_lua::push_reply(lua, reply);
    if raises && reply[0] == b'-' {
        lua.raise();
    }
    1
}

/// The arguments of the running function as the words of a command. They are there as long as the arguments.
#[inline]
fn words(lua: Lua, seat: &ScriptCoroutine) -> Result<&[&[u8]], &'static str> {
    let count = lua.top();
    if count == 0 {
        return Err("Please specify at least one argument for this redis lib call");
    }
    let words = seat.words();
    for argument in 1..=count {
        words.push(match lua.kind(argument) {
            Kind::String => lua.bytes(argument).unwrap_or_default(),
            Kind::Number => seat.number_word(lua.number(argument), count as usize),
            _ => return Err("Lua redis lib command arguments must be strings or integers"),
        });
    }
    Ok(words)
}

/// `redis.acl_check_cmd(command, …)`
fn check_permission(lua: Lua) -> i32 {
    let Some(seat) = Vm::of_upvalue(lua).seat() else {
        complain(lua, "redis.acl_check_cmd can only be called inside a script invocation");
    };
    let words = match words(lua, seat) {
        Ok(words) => words,
        Err(complaint) => complain(lua, complaint),
    };
    match seat.host().and_then(|host| host.permits(words)) {
        Some(permitted) => answer(lua, permitted),
        None if seat.host().is_some_and(|host| host.has_wrong_arity(words)) => {
            complain(lua, "Wrong number of args for redis.acl_check_cmd()")
        }
        None => complain(lua, "Invalid command passed to redis.acl_check_cmd()"),
    }
}

/// `redis.log(level, text, …)`
fn log(lua: Lua) -> i32 {
    if lua.top() < 2 {
        complain(lua, "redis.log() requires two arguments or more.");
    }
    if !lua.is_number(1) {
        complain(lua, "First argument must be a number (log level).");
    }
    let number = lua.number(1) as i64;
    let Some((_, level)) = LEVELS.into_iter().find(|(_, level)| *level as i64 == number) else {
        complain(lua, "Invalid log level.");
    };
    let machine = Vm::of_upvalue(lua);
    let text = machine.scratch();
    for argument in 2..=lua.top() {
        if let Some(part) = lua.bytes(argument) {
            if argument > 2 {
                text.push(b' ');
            }
            text.extend_from_slice(part);
        }
    }
    if let Some(host) = machine.seat().and_then(ScriptCoroutine::host) {
        host.log(level, text);
    }
    0
}

/// `redis.sha1hex(text)`
fn sha1hex(lua: Lua) -> i32 {
    if lua.top() != 1 {
        complain(lua, "wrong number of arguments");
    }
    lua.push_bytes(&digest_of(lua.bytes(1).unwrap_or_default()));
    1
}

/// `redis.error_reply(text)`: `{err = text}`, with `ERR` in front of a single word.
fn error_reply(lua: Lua) -> i32 {
    if lua.top() != 1 || lua.kind(1) != Kind::String {
        resp_to_lua::push_complaint(lua, "wrong number or type of arguments");
        return 1;
    }
    let text = lua.bytes(1).unwrap_or_default();
    resp_to_lua::push_error(lua, text.strip_prefix(b"-").unwrap_or(text));
    1
}

/// `redis.status_reply(text)`: `{ok = text}`
fn status_reply(lua: Lua) -> i32 {
    if lua.top() != 1 || lua.kind(1) != Kind::String {
        resp_to_lua::push_complaint(lua, "wrong number or type of arguments");
        return 1;
    }
    lua.push_table(0, 1);
    Field::Ok.push(lua);
    lua.push_copy(1);
    lua.raw_set(-3);
    1
}

/// `redis.setresp(2 or 3)`
fn set_resp(lua: Lua) -> i32 {
    let Some(seat) = Vm::of_upvalue(lua).seat() else {
        complain(lua, "redis.setresp can only be called inside a script invocation");
    };
    if lua.top() != 1 {
        complain(lua, "redis.setresp() requires one argument.");
    }
    match lua.number(1) as i64 {
        2 => seat.set_resp3(false),
        3 => seat.set_resp3(true),
        _ => complain(lua, "RESP version must be 2 or 3."),
    }
    0
}

/// `redis.set_repl(bits)`: looked at and let be. What a script did is logged and copied in any case, or it would not survive a restart.
fn set_replication(lua: Lua) -> i32 {
    if Vm::of_upvalue(lua).seat().is_none() {
        complain(lua, "redis.set_repl can only be called inside a script invocation");
    }
    if lua.top() != 1 {
        complain(lua, "redis.set_repl() requires one argument.");
    }
    if !(0..=3).contains(&(lua.number(1) as i64)) {
        complain(lua, "Invalid replication flags. Use REPL_AOF, REPL_REPLICA, REPL_ALL or REPL_NONE.");
    }
    0
}
