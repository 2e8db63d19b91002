//! Lua scripts and functions: the runtime that one core owns.
//!
//! What it promises: scripts written for Redis 7 run unchanged and get the same replies; none can harm the next, hold the core, or take
//! more memory than there is for all. What it never does: open a file or a socket, start a thread, read a clock, know a command. All that
//! a script wants from the server goes through a [`Host`].
//!
//! # Use
//!
//! One [`Runtime`] per core. A script runs on a stack of its own, so the core can leave it in the middle, wherever that is:
//!
//! ```
//! use scripts::{Answer, Call, Host, Level, Pulse, Runtime, Settings, Step};
//!
//! struct Echo;
//!
//! impl Host for Echo {
//!     fn call(&mut self, words: &[&[u8]], _resp3: bool, reply: &mut Vec<u8>) -> Answer {
//!         reply.extend_from_slice(format!("${}\r\n", words[0].len()).as_bytes());
//!         reply.extend_from_slice(words[0]);
//!         reply.extend_from_slice(b"\r\n");
//!         Answer::Done
//!     }
//!     fn permits(&mut self, _words: &[&[u8]]) -> Option<bool> {
//!         Some(true)
//!     }
//!     fn log(&mut self, _level: Level, _text: &[u8]) {}
//!     fn clock_seconds(&mut self) -> f64 {
//!         0.0
//!     }
//!     fn pulse(&mut self) -> Pulse {
//!         Pulse::Go
//!     }
//! }
//!
//! let mut runtime = Runtime::new(&Settings::default(), 1);
//! let mut reply = Vec::new();
//! // EVAL: by text. EVALSHA: `find`. Both give a `Script`, whose flags say what the server may refuse.
//! let script = runtime.script(b"return redis.call(ARGV[1])")?;
//! let call = Call { keys: &[], args: &[b"PING"], resp3: false };
//! let mut step = runtime.run(&script, call, &mut Echo, &mut reply);
//! // Where the host answered `Answer::Later` or `Pulse::Suspend`, the core does something else, and then:
//! while let Step::Suspended(run) = step {
//!     step = run.resume(&mut Echo, &mut reply);
//! }
//! assert_eq!(reply, b"$4\r\nPING\r\n");
//! # Ok::<(), String>(())
//! ```
//!
//! - A host that answers [`Answer::Later`] is asked the same again at the next resume: it may send the command to another core meanwhile
//!   and hold the answer by then. Several scripts may wait at the same time, each with its own globals.
//! - The words of a call are there for that call only.
//! - Whoever waits is killed by being dropped, or by [`Run::kill`] and the resume that follows. No `pcall` catches that.
//! - Which commands a script may use, and whether a script that has written can still be killed, is the host's to say.
//!
//! # Where things are
//!
//! `lua` is the boundary to C and holds the argument for nearly all `unsafe`; `machine` is one Lua with its memory; `seat` a stack to run
//! on; `sandbox` what scripts find there, with `redis` and the libraries beside it; `incoming` and `outgoing` convert replies.

mod bits;
mod coroutine;
mod digest;
mod field;
mod host;
mod json;
mod lib_struct;
mod library;
mod lua;
mod lua_to_resp;
mod memory;
mod msgpack;
mod number;
mod random;
mod redis;
mod register;
mod resp_to_lua;
mod run;
mod runtime;
mod sandbox;
mod script;
mod shebang;
mod vm;

pub use coroutine::PULSE_INSTRUCTIONS;
pub use digest::{Digest, digest_of};
pub use host::{Answer, Host, Level, Pulse};
pub use library::{Function, Library, Restore};
pub use run::{Run, Step};
pub use runtime::{Call, Runtime};
pub use script::Script;
pub use shebang::Flags;
pub use vm::Settings;
