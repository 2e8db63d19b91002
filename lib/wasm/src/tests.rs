//! Modules in the text format, run against a host that records what they ask for.

use crate::*;
use base64::prelude::{BASE64_STANDARD, Engine};
use proptest::prelude::*;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

const IMPORTS: &str = r#"
    (import "corewheel" "key" (func $key (param i32 i32 i32) (result i32)))
    (import "corewheel" "arg" (func $arg (param i32 i32 i32) (result i32)))
    (import "corewheel" "call" (func $call (param i32 i32) (result i32)))
    (import "corewheel" "pcall" (func $pcall (param i32 i32) (result i32)))
    (import "corewheel" "result_int" (func $result_int (result i64)))
    (import "corewheel" "result_string" (func $result_string (param i32 i32) (result i32)))
    (import "corewheel" "reply_int" (func $int (param i64)))
    (import "corewheel" "reply_null" (func $null))
    (import "corewheel" "reply_string" (func $string (param i32 i32)))
    (import "corewheel" "reply_array" (func $array (param i32)))
    (import "corewheel" "reply_result" (func $forward))
    (import "corewheel" "fail" (func $fail (param i32 i32)))
    (import "corewheel" "log" (func $log (param i32 i32)))
    (import "corewheel" "counter_add" (func $count (param i32 i32 f64)))
    (memory (export "memory") 1)
    (table 1 funcref)
    (data (i32.const 0) "\10\00\00\00\03\00\00\00\13\00\00\00\01\00\00\00GETk")"#;

/// Runs `GET k`.
const GET: &str = "(drop (call $call (i32.const 0) (i32.const 2)))";

#[derive(Clone, Default)]
struct Used(Arc<AtomicUsize>);

impl Budget for Used {
    fn try_take(&self, bytes: usize) -> bool {
        self.0.fetch_add(bytes, Relaxed);
        true
    }

    fn release(&self, bytes: usize) {
        self.0.fetch_sub(bytes, Relaxed);
    }
}

/// Suspends at every second opportunity. Each reading of its clock adds a second.
#[derive(Default)]
struct Recorder {
    reply: &'static str,
    seen: Vec<String>,
    seconds: f64,
    suspends: bool,
}

impl Host for Recorder {
    fn call(&mut self, args: &[&[u8]], reply: &mut Vec<u8>) -> Flow {
        let flow = self.pulse();
        if flow == Flow::Continue {
            self.log(&args.join(&b' '));
            reply.extend_from_slice(self.reply.as_bytes());
        }
        flow
    }

    fn log(&mut self, message: &[u8]) {
        self.seen.push(message.escape_ascii().to_string());
    }

    fn clock_seconds(&mut self) -> f64 {
        self.seconds += 1.0;
        self.seconds
    }

    fn pulse(&mut self) -> Flow {
        self.suspends ^= true;
        if self.suspends {
            Flow::Suspend
        } else {
            Flow::Continue
        }
    }
}

fn binary(body: &str) -> Vec<u8> {
    wat::parse_str(format!(
        r#"(module {IMPORTS} (func $f (export "f") {body}))"#
    ))
    .unwrap()
}

fn load(source: &[u8], used: &Used) -> Result<Box<Instance>, Error> {
    Instance::new(&Module::compile(source)?, Box::new(used.clone())).map(Box::new)
}

fn call(instance: &mut Instance, host: &mut Recorder) -> Result<String, Error> {
    instance.start(
        "f",
        Vec::new(),
        [Some(&b"key"[..]), Some(b"argument"), None].into_iter(),
        1,
        true,
    )?;
    while instance.run(host)? == Progress::Suspended {}
    Ok(String::from_utf8_lossy(instance.reply()).replace("\r\n", " "))
}

/// The reply or the error of a function, whose commands get `reply`.
fn run(body: &str, reply: &'static str) -> String {
    let used = Used::default();
    let mut instance = load(&binary(body), &used).unwrap();
    let outcome = call(
        &mut instance,
        &mut Recorder {
            reply,
            ..Recorder::default()
        },
    );
    assert!(
        outcome.is_ok() || instance.recycle().is_none(),
        "a failed instance is not reused"
    );
    outcome.unwrap_or_else(|error| error.to_string())
}

#[test]
fn inputs_are_copied_up_to_the_capacity() {
    let length = |import: &str, index: u32| {
        run(
            &format!(
                "(call $int (i64.extend_i32_s (call ${import} (i32.const {index}) (i32.const 100) \
                 (i32.const 2))))"
            ),
            "",
        )
    };
    assert_eq!([length("key", 0), length("key", 1)], [":3 ", ":-1 "]);
    assert_eq!(
        [
            length("arg", 0),
            length("arg", 1),
            length("arg", 2),
            length("arg", u32::MAX)
        ],
        [":8 ", ":-1 ", ":-1 ", ":-1 "]
    );
    let partial = "(drop (call $arg (i32.const 0) (i32.const 16) (i32.const 2))) (call $string \
        (i32.const 16) (i32.const 4))";
    assert_eq!(run(partial, ""), "$4 arTk ");
}

#[test]
fn a_suspended_command_runs_once() {
    let mut instance = load(
        &binary(&format!(
            "{GET} (call $log (i32.const 19) (i32.const 1)) {GET}"
        )),
        &Used::default(),
    )
    .unwrap();
    let mut host = Recorder {
        reply: "+OK\r\n",
        ..Recorder::default()
    };
    assert_eq!(call(&mut instance, &mut host), Ok(String::new()));
    assert_eq!(host.seen, ["GET k", "k", "GET k"]);
}

#[test]
fn the_replies_of_commands_can_be_read_and_forwarded() {
    let number = format!("{GET} (call $int (call $result_int))");
    assert_eq!(
        ["$2\r\n-7\r\n", ":8\r\n", "$-1\r\n"].map(|reply| run(&number, reply)),
        [":-7 ", ":8 ", ":0 "]
    );
    assert_eq!(
        run(&number, "+OK\r\n"),
        "WebAssembly trap: the command's reply is not an integer"
    );
    assert_eq!(run(&number, "-WRONGTYPE no\r\n"), "WRONGTYPE no");
    assert_eq!(
        run(
            "(call $int (i64.extend_i32_u (call $pcall (i32.const 0) (i32.const 2))))",
            "-ERR no\r\n"
        ),
        ":45 "
    );
    let string = format!(
        "{GET} (call $string (i32.const 100) (call $result_string (i32.const 100) (i32.const 9)))"
    );
    assert_eq!(run(&string, "$2\r\nhi\r\n"), "$2 hi ");
    assert_eq!(
        run(
            &format!("{GET} (call $forward)"),
            "*3\r\n$-1\r\n$5\r\n$-1\r\n\r\n:1\r\n"
        ),
        "*3 _ $5 $-1  :1 "
    );
}

#[test]
fn a_reply_is_exactly_one_value() {
    let nested = "(call $array (i32.const 2)) (call $array (i32.const 1)) (call $null)";
    assert_eq!(
        run(&format!("{nested} (call $array (i32.const 0))"), ""),
        "*2 *1 _ *0 "
    );
    assert!(run(nested, "").contains("fewer elements"));
    assert!(run("(call $null) (call $null)", "").contains("already complete"));
    assert!(run("(loop (call $array (i32.const 2)) (br 0))", "").contains("nested more than 32"));
}

#[test]
fn faults_end_the_call_and_name_their_cause() {
    for (body, cause) in [
        ("(unreachable)", "unreachable"),
        ("(call $f)", "call stack exhausted"),
        ("(drop (i32.load (i32.const 65536)))", "out of bounds"),
        ("(loop (br 0))", "time limit of 5 seconds"),
        (&format!("(loop {GET} (br 0))"), "time limit of 5 seconds"),
        (
            "(drop (memory.grow (i32.const 1024))) (unreachable)",
            "memory limit of 64 MiB",
        ),
        (
            "(drop (table.grow (ref.null func) (i32.const 9000000))) (unreachable)",
            "memory limit of 64 MiB",
        ),
        (
            "(call $string (i32.const -1) (i32.const 2))",
            "outside the memory",
        ),
        (
            "(drop (call $call (i32.const 65535) (i32.const 1)))",
            "outside the memory",
        ),
        (
            "(drop (call $call (i32.const 0) (i32.const -1)))",
            "1 to 65536 arguments",
        ),
        ("(call $forward)", "no command has been called"),
        ("(call $fail (i32.const 16) (i32.const 4))", "GETk"),
        (
            "(call $count (i32.const 0) (i32.const 4) (f64.const 1))",
            "letters, digits",
        ),
        (
            "(call $count (i32.const 16) (i32.const 4) (f64.const nan))",
            "finite",
        ),
    ] {
        let error = run(body, "+OK\r\n");
        assert!(error.contains(cause), "{body}: {error}");
    }
}

#[test]
fn memory_is_charged_once_and_released() {
    let used = Used::default();
    let mut instance = load(&binary("(drop (memory.grow (i32.const 300)))"), &used).unwrap();
    let before = used.0.load(Relaxed);
    call(&mut instance, &mut Recorder::default()).unwrap();
    assert_eq!(used.0.load(Relaxed) - before, 300 << 16);
    assert!(instance.recycle().is_none());
    assert_eq!(used.0.load(Relaxed), 0);
}

#[test]
fn counters_of_one_call_are_summed() {
    let mut instance = load(
        &binary(&"(call $count (i32.const 16) (i32.const 3) (f64.const 2))".repeat(2)),
        &Used::default(),
    )
    .unwrap();
    call(&mut instance, &mut Recorder::default()).unwrap();
    assert_eq!(
        instance.metrics().drain().collect::<Vec<_>>(),
        [(MetricKind::Counter, "GET".to_owned(), 4.0)]
    );
}

#[test]
fn unusable_modules_are_refused() {
    for (text, cause) in [
        (
            r#"(import "wasi_snapshot_preview1" "fd_write" (func))"#,
            "imports wasi_snapshot_preview1.fd_write, which does not exist",
        ),
        (
            r#"(import "corewheel" "reply_int" (func))"#,
            "wrong type; expected [i64] -> []",
        ),
        (r#"(import "corewheel" "key" (memory 1))"#, "wrong type"),
        ("(memory 2000)", "memory limit"),
        (
            "(func $f (loop (br 0))) (start $f)",
            "more than 10000000 instructions",
        ),
        (
            r#"(func (export "_initialize") (unreachable))"#,
            "initialization fails",
        ),
        ("(func (result i32))", "type mismatch"),
    ] {
        let error = load(
            &wat::parse_str(format!("(module {text})")).unwrap(),
            &Used::default(),
        )
        .err()
        .unwrap()
        .to_string();
        assert!(error.contains(cause), "{text}: {error}");
    }
    assert!(
        Module::compile(b"(module)")
            .unwrap_err()
            .to_string()
            .contains("wat2wasm")
    );
    assert!(
        Module::compile(&b"\0asm".repeat(1 + MODULE_BYTES_MAX / 4))
            .unwrap_err()
            .to_string()
            .contains("larger than 1 MiB")
    );
    let wrapped = BASE64_STANDARD
        .encode(binary(""))
        .as_bytes()
        .chunks(76)
        .collect::<Vec<_>>()
        .join(&b"\r\n"[..]);
    assert!(load(&wrapped, &Used::default()).is_ok());
}

proptest! {
    #[test]
    fn a_damaged_module_never_panics(
        changes in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 1..3)
    ) {
        let mut source = binary(&format!(
            "{GET} (call $array (i32.const 2)) (call $forward) (call $string (i32.const 9) \
             (i32.const 9))"
        ));
        for (index, byte) in changes {
            // Most of the module names its imports, so damage its end.
            let at = source.len() - 1 - index.index(300);
            source[at] = byte;
        }
        let used = Used::default();
        _ = load(&source, &used).map(|mut instance| {
            call(
                &mut instance,
                &mut Recorder {
                    reply: ":1\r\n",
                    ..Recorder::default()
                },
            )
        });
        prop_assert_eq!(used.0.load(Relaxed), 0);
    }
}
