//! Tests of script results, errors, sandboxing, suspension and killing.

mod store;

use scripts::{Call, Runtime, Settings, Step};
use std::cell::Cell;
use std::time::Duration;
use store::{Store, check, eval};

#[test]
fn results_become_replies() {
    check(&[
        ("return 1", ":1"),
        ("return 3.99", ":3"),
        ("return -3.99", ":-3"),
        ("return 'text'", "$4 text"),
        ("return {1, 2, {3, 'four'}}", "*3 :1 :2 *2 :3 $4 four"),
        ("return {1, nil, 3}", "*1 :1"),
        ("return {1, {2, nil, 4}, 3}", "*3 :1 *1 :2 :3"),
        ("return true", ":1"),
        ("return false", "$-1"),
        ("return nil", "$-1"),
        ("return", "$-1"),
        ("return {ok = 'FINE'}", "+FINE"),
        ("return {err = 'MY error'}", "-MY error"),
        ("return {double = 1.5}", "$3 1.5"),
        (
            "return {KEYS[1], ARGV[1], ARGV[2], #ARGV}",
            "*4 $3 key $3 one $1 2 :2",
        ),
        ("return redis.call('echo', 'x')", "$1 x"),
        ("return redis.call('ping')", "+PONG"),
        ("return redis.call('ping').ok", "$4 PONG"),
        (
            "redis.call('set', 'n', 0.1) return redis.call('get', 'n')",
            "$3 0.1",
        ),
        (
            "redis.call('set', 'n', 9007199254740991) return redis.call('incr', 'n')",
            ":9007199254740992",
        ),
        ("return redis.call('get', 'nothing')", "$-1"),
        ("return type(redis.call('get', 'nothing'))", "$7 boolean"),
    ]);
}

#[test]
fn errors_include_their_location() {
    check(&[
        (
            "return redis.call('nothing')",
            "-ERR Unknown Redis command called from script script: SHA, on @user_script:1.",
        ),
        (
            "return redis.pcall('nothing')",
            "-ERR Unknown Redis command called from script",
        ),
        (
            "return redis.pcall('nothing').err",
            "$44 ERR Unknown Redis command called from script",
        ),
        (
            "\n\nerror('mine')",
            "-ERR user_script:3: mine script: SHA, on @user_script:3.",
        ),
        (
            "error({err = 'MY own'})",
            "-MY own script: SHA, on @user_script:1.",
        ),
        (
            "return {pcall(redis.call, 'nothing')}",
            "*2 $-1 $44 ERR Unknown Redis command called from script",
        ),
        (
            "return {select(2, pcall(redis.call, 'nothing'))}",
            "*1 $44 ERR Unknown Redis command called from script",
        ),
        (
            "return a",
            "-ERR user_script:1: Script attempted to access nonexistent global variable 'a' \
             script: SHA, on @user_script:1.",
        ),
        (
            "a = 1",
            "-ERR user_script:1: Attempt to modify a readonly table script: SHA, on \
             @user_script:1.",
        ),
        (
            "return (",
            "-ERR Error compiling script (new function): user_script:1: unexpected symbol near \
             '<eof>'",
        ),
        ("return {load(function() error('in it') end)}", "*0"),
        (
            "return select(2, load(function() error('in it') end))",
            "$20 user_script:1: in it",
        ),
        (
            "return select(2, load(function() return {} end))",
            "$36 reader function must return a string",
        ),
        (
            "local function f() return f() + 1 end return f()",
            "-ERR user_script:1: stack overflow script: SHA, on @user_script:1.",
        ),
    ]);
}

#[test]
fn shared_tables_are_read_only() {
    let readonly_error = "-ERR Attempt to modify a readonly table script: SHA, on @user_script:1.";
    let readonly_error_with_line =
        "-ERR user_script:1: Attempt to modify a readonly table script: SHA, on @user_script:1.";
    check(&[
        ("setmetatable(_G, {})", readonly_error),
        ("getmetatable(_G).__index = {}", readonly_error_with_line),
        ("redis = 1", readonly_error_with_line),
        ("_G = {}", readonly_error_with_line),
        ("redis.call = 1", readonly_error_with_line),
        ("redis.new = 1", readonly_error_with_line),
        ("string.rep = 1", readonly_error_with_line),
        ("getmetatable('').__index = {}", readonly_error_with_line),
        ("rawset(redis, 'call', 1)", readonly_error),
        ("table.insert(redis, 1)", readonly_error),
        (
            "setfenv(0, {})",
            "-ERR user_script:1: 'setfenv' cannot change environment of given object script: SHA, \
             on @user_script:1.",
        ),
        ("setfenv(1, {}) x = 1 return x", ":1"),
        ("setfenv(1, {}) x = 1 return x", ":1"),
        ("return rawget(_G, 'x')", "$-1"),
        (
            "local n = 0 for k in pairs(redis) do n = n + 1 end return n > 15",
            ":1",
        ),
        (
            "return {('x'):rep(3), #('ab'):rep(1000)}",
            "*2 $3 xxx :2000",
        ),
    ]);
}

#[test]
fn script_suspends_at_any_call_depth() {
    let mut runtime = Runtime::new(&Settings::default(), 1);
    let text = "local t = {} for i = 1, 50 do t[i] = redis.call('incr', 'n') end
        table.sort(t, function(a, b) redis.call('incr', 'compared') return a > b end)
        local ok, sum = pcall(function() local sum = 0 for i = 1, 100000 do sum = sum + i % 7 end \
        return sum end)
        local m = setmetatable({}, {__index = function(_, key) return redis.call('echo', key) end})
        local c = coroutine.wrap(function() coroutine.yield(redis.call('echo', 'inside')) end)
        return {t[1], sum, m.hello, c(), KEYS[1]}";
    for delays in [0, 1, 3] {
        let mut store = Store {
            delays,
            ..Store::default()
        };
        let reply = eval(
            &mut runtime,
            &mut store,
            text.as_bytes(),
            &[b"k"],
            &[],
            false,
        );
        assert_eq!(
            String::from_utf8_lossy(&reply),
            "*5\r\n:50\r\n:300000\r\n$5\r\nhello\r\n$6\r\ninside\r\n$1\r\nk\r\n"
        );
    }
}

#[test]
fn concurrently_suspended_scripts_keep_separate_globals() {
    let mut runtime = Runtime::new(&Settings::default(), 1);
    let script = runtime
        .script(b"local a = redis.call('echo', KEYS[1]) return a .. KEYS[1] .. ARGV[1]")
        .unwrap();
    let mut store = Store {
        delays: 1,
        ..Store::default()
    };
    let mut suspended = Vec::new();
    for name in ["a", "b", "c", "d"] {
        let call = Call {
            keys: &[name.as_bytes()],
            args: &[b"!"],
            resp3: false,
        };
        let Step::Suspended(run) = runtime.run(&script, call, &mut store, &mut Vec::new()) else {
            panic!("the script should suspend")
        };
        suspended.push((name, run));
        store = Store {
            delays: 1,
            ..Store::default()
        };
    }
    suspended.swap(0, 2);
    runtime.flush();
    for (name, run) in suspended {
        let mut reply = Vec::new();
        std::assert_matches!(run.resume(&mut Store::default(), &mut reply), Step::Done);
        assert_eq!(
            String::from_utf8_lossy(&reply),
            format!("$3\r\n{name}{name}!\r\n")
        );
    }
    assert!(runtime.find(script.digest()).is_none());
    assert_eq!(
        eval(
            &mut runtime,
            &mut Store::default(),
            script.text(),
            &[b"x"],
            &[b"?"],
            false
        ),
        b"$3\r\nxx?\r\n"
    );
}

#[test]
fn endless_script_cannot_catch_a_kill() {
    let mut runtime = Runtime::new(&Settings::default(), 1);
    let killed = "ERR Script killed by user with SCRIPT KILL...";
    for text in [
        "while true do end",
        "while true do pcall(function() while true do end end) end",
        "while true do xpcall(function() while true do end end, function() while true do end end) \
         end",
        "while true do coroutine.resume(coroutine.create(function() while true do end end)) end",
        "while true do pcall(coroutine.wrap(function() while true do end end)) end",
        "while true do pcall(redis.call, 'ping') end",
        "table.sort({1, 2, 3}, function() while true do end end)",
        "setmetatable({}, {__index = function() while true do end end}).x()",
        "string.gsub('x', 'x', function() while true do end end)",
    ] {
        let mut store = Store {
            pulses_max: Some(5),
            ..Store::default()
        };
        let reply = eval(&mut runtime, &mut store, text.as_bytes(), &[], &[], false);
        let reply = String::from_utf8_lossy(&reply).into_owned();
        assert!(
            reply.contains(&killed[4..]) || reply.contains("error in error handling"),
            "{reply} for {text}"
        );
        assert!(store.pulses < 300, "{} pulses for {text}", store.pulses);
    }
    assert_eq!(
        eval(
            &mut runtime,
            &mut Store::default(),
            b"return 1",
            &[],
            &[],
            false
        ),
        b":1\r\n"
    );
}

#[test]
fn dropped_suspended_script_runs_no_more_commands() {
    let mut runtime = Runtime::new(&Settings::default(), 1);
    let script = runtime
        .script(
            b"pcall(redis.call, 'incr', 'n') pcall(redis.call, 'incr', 'n') return \
              redis.call('get', 'n')",
        )
        .unwrap();
    let mut store = Store {
        delays: 1,
        ..Store::default()
    };
    for _ in 0..3 {
        let mut reply = Vec::new();
        let step = runtime.run(
            &script,
            Call {
                keys: &[],
                args: &[],
                resp3: false,
            },
            &mut store,
            &mut reply,
        );
        std::assert_matches!(step, Step::Suspended(_));
        drop(step);
        assert!(reply.is_empty());
        store = Store {
            delays: 1,
            calls: store.calls,
            ..Store::default()
        };
    }
    assert_eq!(store.calls, 0);
    let mut late = runtime.run(
        &script,
        Call {
            keys: &[],
            args: &[],
            resp3: false,
        },
        &mut store,
        &mut Vec::new(),
    );
    drop(runtime);
    let mut reply = Vec::new();
    while let Step::Suspended(run) = late {
        late = run.resume(&mut store, &mut reply);
    }
    assert_eq!(
        reply, b"$1\r\n2\r\n",
        "a script outlives the runtime that started it"
    );
}

#[test]
fn compiling_and_loading_have_a_time_limit() {
    thread_local!(static READINGS: Cell<u32> = const { Cell::new(0) });
    let settings = Settings {
        cpu_clock: || Duration::from_millis(100) * READINGS.replace(READINGS.get() + 1),
        ..Settings::default()
    };
    let mut runtime = Runtime::new(&settings, 1);
    let mut store = Store::default();
    let chain = format!("local a a = {}a", "a or ".repeat(4000));
    let error = runtime.script(chain.as_bytes()).unwrap_err();
    assert!(error.contains("too long to compile"), "{error}");
    assert!(runtime.script(b"return 1").is_ok());
    for (body, expected) in [
        (chain.as_str(), "too long to compile"),
        ("for i = 1, 200000 do end", "FUNCTION LOAD timeout"),
    ] {
        let code = format!("#!lua name=slow\n{body} redis.register_function('f', function() end)");
        let mut load =
            |runtime: &mut Runtime| runtime.library_load(code.as_bytes(), true, &mut store);
        let error = runtime.with_time_limit(&mut load).unwrap_err();
        assert!(error.contains(expected), "{error}");
        assert!(load(&mut runtime).is_ok(), "a stored library always loads");
    }
}

#[test]
fn memory_and_depth_limits_raise_errors() {
    let settings = Settings {
        memory_bytes_max: 8 << 20,
        ..Settings::default()
    };
    let mut runtime = Runtime::new(&settings, 1);
    let mut store = Store::default();
    let cases = [
        (
            "local t = {} while true do t[#t + 1] = ('x'):rep(1000) .. #t end",
            "not enough memory",
        ),
        (
            "local s = 'x' while true do s = s .. s end",
            "not enough memory",
        ),
        ("return ('x'):rep(1e10)", "not enough memory"),
        (
            "local t = {1} for i = 1, 40 do t = {t, t} end return t",
            "larger than",
        ),
        ("local a = {} a[1] = a return a", "reached lua stack limit"),
        (
            "return ('a'):rep(1e5):find(('a?'):rep(1e5))",
            "pattern too complex",
        ),
        (
            "return ('a'):rep(4000):find(('a?'):rep(4000)) or 0",
            ":1\r\n",
        ),
        (
            "local function f(s) return (s:gsub('.', f)) end return f('x')",
            "overflow",
        ),
        (
            "return unpack({}, 0, 2147483647)",
            "too many results to unpack",
        ),
        (
            "return unpack({}, -2147483648, 2147483647)",
            "too many results to unpack",
        ),
        ("return loadstring('\\27Lua')", "$-1\r\n"),
        (
            "return #loadstring(('('):rep(1e5))",
            "attempt to get length",
        ),
    ];
    for (text, expected) in cases {
        let reply = eval(&mut runtime, &mut store, text.as_bytes(), &[], &[], false);
        let reply = String::from_utf8_lossy(&reply[reply.len().saturating_sub(300)..]).into_owned();
        assert!(reply.contains(expected), "{reply} for {text}");
        assert_eq!(
            eval(&mut runtime, &mut store, b"return 1", &[], &[], false),
            b":1\r\n",
            "after {text}"
        );
    }
}

#[test]
fn libraries_are_loaded_called_and_replaced() {
    let mut runtime = Runtime::new(&Settings::default(), 1);
    let mut store = Store::default();
    let call = |runtime: &mut Runtime, store: &mut Store, name: &str| {
        let mut reply = Vec::new();
        let Some(function) = runtime.function(name.as_bytes()) else {
            return "none".to_string();
        };
        let step = runtime.call(
            &function,
            Call {
                keys: &[b"k"],
                args: &[b"a", b"b"],
                resp3: false,
            },
            store,
            &mut reply,
        );
        std::assert_matches!(step, Step::Done);
        String::from_utf8_lossy(&reply)
            .replace("\r\n", " ")
            .trim_end()
            .to_string()
    };
    let first =
        b"#!lua name=first\nlocal count = 0\nredis.register_function('one', function(keys, args) \
          count = count + 1 return {keys[1], #args, count, redis.call('ping')} end)
        redis.register_function{function_name='two', callback=function() error('no') end, \
          description='fails', flags={'no-writes'}}";
    assert_eq!(
        runtime.library_load(first, false, &mut store).as_deref(),
        Ok(&b"first"[..])
    );
    assert_eq!(call(&mut runtime, &mut store, "one"), "*4 $1 k :2 :1 +PONG");
    assert_eq!(call(&mut runtime, &mut store, "one"), "*4 $1 k :2 :2 +PONG");
    assert_eq!(
        call(&mut runtime, &mut store, "two"),
        "-ERR user_function:4: no script: two, on @user_function:4."
    );
    let function = runtime.function(b"two").unwrap();
    assert_eq!(
        (
            function.description(),
            function.flags().names().collect::<Vec<_>>()
        ),
        (Some(&b"fails"[..]), vec!["no-writes"])
    );
    let cases: [(&str, &str); 14] = [
        ("return 1", "Missing library metadata"),
        (
            "\u{feff}#!lua name=a\n",
            "Missing library metadata: the code starts with a byte-order mark; save it as UTF-8 \
             without one",
        ),
        ("#!lua name=x", "Invalid library metadata"),
        ("#!lua\n", "Library name was not given"),
        ("#!js name=x\n", "Engine 'js' not found"),
        (
            "#!lua name=a-b\n",
            "Library names can only contain letters, numbers, or underscores(_) and must be at \
             least one character long",
        ),
        ("#!lua name=first\n", "Library 'first' already exists"),
        ("#!lua name=x\n", "No functions registered"),
        (
            "#!lua name=x\nlocal",
            "Error compiling function: user_function:2: '<name>' expected near '<eof>'",
        ),
        (
            "#!lua name=x\nredis.register_function('one', function() end)",
            "Function one already exists",
        ),
        (
            "#!lua name=x\nredis.register_function('y', function() end) \
             redis.register_function('Y', function() end)",
            "Error registering functions: ERR Function already exists in the library",
        ),
        (
            "#!lua name=x\nredis.register_function('y', 1)",
            "Error registering functions: ERR second argument to redis.register_function must be a \
             function",
        ),
        (
            "#!lua name=x\nlocal t = table",
            "Error registering functions: ERR user_function:2: Script attempted to access \
             nonexistent global variable 'table'",
        ),
        (
            "#!lua name=x\nwhile true do end",
            "Error registering functions: ERR FUNCTION LOAD timeout",
        ),
    ];
    for (code, expected) in cases {
        assert_eq!(
            runtime.library_load(code.as_bytes(), false, &mut store),
            Err(format!("ERR {expected}")),
            "for {code}"
        );
    }
    let second = b"#!lua name=second\nredis.register_function('three', function() return \
        redis.sha1hex('') end)";
    runtime.library_load(second, false, &mut store).unwrap();
    assert_eq!(
        runtime.libraries_restore(&[first], scripts::Restore::Append, &mut store),
        Err("ERR Library first already exists".to_string())
    );
    assert_eq!(
        runtime.libraries_restore(&[first], scripts::Restore::Replace, &mut store),
        Ok(())
    );
    assert_eq!(call(&mut runtime, &mut store, "one"), "*4 $1 k :2 :1 +PONG");
    assert_eq!(
        call(&mut runtime, &mut store, "three"),
        "$40 da39a3ee5e6b4b0d3255bfef95601890afd80709"
    );
    assert_eq!(
        runtime.libraries_restore(&[second], scripts::Restore::Flush, &mut store),
        Ok(())
    );
    assert_eq!(call(&mut runtime, &mut store, "one"), "none");
    assert_eq!(
        runtime
            .libraries()
            .map(|(name, library)| (name, library.code()))
            .collect::<Vec<_>>(),
        [(&b"second"[..], &second[..])]
    );
    runtime.libraries_flush();
    assert_eq!(call(&mut runtime, &mut store, "three"), "none");
}
