//! Measures per-script overhead by running a sample script many times against a host that replies
//! immediately.
//!
//! Run `perf stat -e instructions:u target/release/examples/cost empty
//! 1000000`, or use `calls`, `pcall` or `json`. Subtract two runs with different counts to exclude
//! startup.

use scripts::{Answer, Call, Host, Level, Pulse, Runtime, Settings, Step};

struct StubHost;

impl Host for StubHost {
    fn call(&mut self, argv: &[&[u8]], _resp3: bool, reply: &mut Vec<u8>) -> Answer {
        reply.extend_from_slice(if argv[0] == b"get" {
            b"$5\r\nvalue\r\n"
        } else {
            b":1\r\n"
        });
        Answer::Done
    }
    fn permits(&mut self, _argv: &[&[u8]]) -> Option<bool> {
        None
    }
    fn log(&mut self, _level: Level, _text: &[u8]) {}
    fn clock_seconds(&mut self) -> f64 {
        0.0
    }
    fn pulse(&mut self) -> Pulse {
        Pulse::Go
    }
}

fn main() {
    let mut arguments = std::env::args().skip(1);
    let text = match arguments.next().as_deref() {
        Some("empty") => "return 1",
        Some("calls") => {
            "redis.call('incr', KEYS[1]) redis.call('expire', KEYS[1], ARGV[1]) return \
             redis.call('get', KEYS[1])"
        }
        Some("pcall") => "local ok, value = pcall(redis.call, 'get', KEYS[1]) return value",
        Some("json") => "return cjson.encode({id = KEYS[1], values = {1, 2, 3}})",
        _ => panic!("empty, calls, pcall or json"),
    };
    let count: u64 = arguments
        .next()
        .and_then(|count| count.parse().ok())
        .expect("an iteration count");
    let mut runtime = Runtime::new(&Settings::default(), 1);
    let mut reply = Vec::new();
    let start = std::time::Instant::now();
    for _ in 0..count {
        reply.clear();
        // Look the script up by its source, as `EVAL` does.
        let script = runtime.script(text.as_bytes()).expect("it compiles");
        let step = runtime.run(
            &script,
            Call {
                keys: &[b"key:000000001"],
                args: &[b"100"],
                resp3: false,
            },
            &mut StubHost,
            &mut reply,
        );
        assert!(matches!(step, Step::Done));
    }
    println!(
        "{} ns each, {}",
        start.elapsed().as_nanos() as u64 / count.max(1),
        reply.escape_ascii()
    );
}
