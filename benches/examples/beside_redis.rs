//! Runs each script in this runtime and in a real Redis server, and prints the replies that differ.
//! Both runs send their commands to that server.
//!
//! Usage: `cargo run -p benches -F scripts --example beside_redis -- 127.0.0.1:6379
//! FILE…`. Scripts in a file are separated by a `--` line. The server is flushed before each
//! script. Exits with 1 if any reply differs. The scripts in `lib/lua/tests/corpus` match
//! redis-server 7.0.15.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;

use scripts::{Answer, Call, Host, Level, Pulse, Runtime, Settings, Step};

/// A connection that returns raw replies.
struct Server {
    stream: BufReader<TcpStream>,
    resp3: bool,
}

impl Server {
    fn connect(address: &str) -> Server {
        let stream = TcpStream::connect(address).expect("cannot connect to the server");
        Server {
            stream: BufReader::new(stream),
            resp3: false,
        }
    }

    fn execute(&mut self, argv: &[&[u8]]) -> Vec<u8> {
        let mut request = format!("*{}\r\n", argv.len()).into_bytes();
        for word in argv {
            request.extend([format!("${}\r\n", word.len()).as_bytes(), word, b"\r\n"].concat());
        }
        self.stream
            .get_mut()
            .write_all(&request)
            .expect("cannot send the request");
        let mut reply = Vec::new();
        self.read(&mut reply);
        reply
    }

    fn set_protocol(&mut self, resp3: bool) {
        if self.resp3 != resp3 {
            self.execute(&[b"HELLO", if resp3 { b"3" } else { b"2" }]);
            self.resp3 = resp3;
        }
    }

    fn read(&mut self, reply: &mut Vec<u8>) {
        let from = reply.len();
        self.stream
            .read_until(b'\n', reply)
            .expect("cannot read the reply");
        let kind = reply[from];
        let length: i64 = String::from_utf8_lossy(&reply[from + 1..])
            .trim()
            .parse()
            .unwrap_or(0);
        match kind {
            b'$' | b'=' if length >= 0 => {
                let mut bytes = vec![0; length as usize + 2];
                self.stream
                    .read_exact(&mut bytes)
                    .expect("the reply is truncated");
                reply.extend(bytes);
            }
            b'*' | b'~' | b'>' => (0..length).for_each(|_| self.read(reply)),
            b'%' => (0..length * 2).for_each(|_| self.read(reply)),
            b'|' => (0..length * 2 + 1).for_each(|_| self.read(reply)),
            _ => {}
        }
    }
}

impl Host for Server {
    fn call(&mut self, argv: &[&[u8]], resp3: bool, reply: &mut Vec<u8>) -> Answer {
        self.set_protocol(resp3);
        let mut response = self.execute(argv);
        for (client_error, script_error) in [
            (
                "-ERR unknown command",
                "-ERR Unknown Redis command called from script",
            ),
            (
                "-ERR wrong number",
                "-ERR Wrong number of args calling Redis command from script",
            ),
        ] {
            if response.starts_with(client_error.as_bytes()) {
                response = format!("{script_error}\r\n").into_bytes();
            }
        }
        reply.extend(response);
        Answer::Done
    }
    fn permits(&mut self, argv: &[&[u8]]) -> Option<bool> {
        self.set_protocol(false);
        (!self
            .execute(&[b"COMMAND", b"INFO", argv[0]])
            .ends_with(b"*-1\r\n"))
        .then_some(true)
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
    let address = arguments.next().expect("the address of a server");
    let mut reference = Server::connect(&address);
    let mut host = Server::connect(&address);
    let mut runtime = Runtime::new(
        &Settings {
            version: "7.0.15".to_string(),
            ..Settings::default()
        },
        1,
    );
    let mut count = 0;
    let mut differing = 0;
    for path in arguments {
        let text = std::fs::read_to_string(&path).expect("a file of scripts");
        for script in text.split("\n--\n") {
            for resp3 in [false, true] {
                reference.set_protocol(resp3);
                reference.execute(&[b"FLUSHALL"]);
                let expected = reference.execute(&[
                    b"EVAL",
                    script.as_bytes(),
                    b"2",
                    b"key",
                    b"{key}2",
                    b"first",
                    b"2",
                ]);
                reference.execute(&[b"FLUSHALL"]);
                let mut reply = Vec::new();
                match runtime.script(script.as_bytes()) {
                    Ok(compiled) => {
                        let call = Call {
                            keys: &[b"key", b"{key}2"],
                            args: &[b"first", b"2"],
                            resp3,
                        };
                        assert!(matches!(
                            runtime.run(&compiled, call, &mut host, &mut reply),
                            Step::Done
                        ));
                    }
                    Err(error) => reply = format!("-{error}\r\n").into_bytes(),
                }
                count += 1;
                if reply != expected {
                    differing += 1;
                    println!(
                        "{script}\n  there {}\n  here  {}",
                        expected.escape_ascii(),
                        reply.escape_ascii()
                    );
                }
            }
        }
    }
    println!("{count} compared, {differing} differ");
    std::process::exit(i32::from(differing > 0));
}
