//! The functions that a module can import from `corewheel`. Those that need the host record a
//! [`Request`] and interrupt the call.

use crate::memory::Limiter;
use crate::reply::Reply;
use crate::{Error, MEMORY_BYTES_MAX, MetricKind, Metrics, Scalar};
use std::ops::Range;
use wasmi::{Caller, Func, Memory, Store};

pub(crate) const MODULE: &str = "corewheel";

/// Fuel makes a loop over imports return to the host as often as a loop over instructions.
const IMPORT_FUEL: u64 = 32;
const REQUEST_FUEL: u64 = 512;
const BYTES_PER_FUEL: usize = 8;

const COMMAND_ARGS_MAX: u32 = 1 << 16;
const MESSAGE_BYTES_MAX: u32 = 1024;

type Outcome<T> = Result<T, wasmi::Error>;

/// What the imports of one instance share.
pub(crate) struct State {
    pub(crate) limiter: Limiter,
    pub(crate) memory: Option<Memory>,
    /// The keys, then the arguments, as ranges of `input_bytes`. `None` is an SQL null.
    pub(crate) inputs: Vec<Option<Range<usize>>>,
    pub(crate) input_bytes: Vec<u8>,
    pub(crate) key_count: usize,
    pub(crate) request: Option<Request>,
    /// The arguments of a requested command, as ranges of the memory.
    pub(crate) command: Vec<Range<usize>>,
    /// The last command's reply.
    pub(crate) result: Vec<u8>,
    pub(crate) reply: Reply,
    pub(crate) metrics: Metrics,
}

/// What an interrupted call waits for.
pub(crate) enum Request {
    Command { fails_on_error: bool },
    Log(Range<usize>),
}

impl State {
    pub(crate) fn new(limiter: Limiter) -> State {
        State {
            limiter,
            memory: None,
            inputs: Default::default(),
            input_bytes: Default::default(),
            key_count: 0,
            request: None,
            command: Default::default(),
            result: Default::default(),
            reply: Default::default(),
            metrics: Default::default(),
        }
    }

    fn input(&self, position: usize) -> Option<&[u8]> {
        Some(&self.input_bytes[self.inputs.get(position)?.clone()?])
    }

    fn result(&self) -> Outcome<&[u8]> {
        if self.result.is_empty() {
            Err(trap("no command has been called"))
        } else {
            Ok(&self.result)
        }
    }

    fn result_string(&self) -> Outcome<Option<&[u8]>> {
        match Scalar::of(self.result()?).ok_or_else(|| trap("the command's reply is an array"))? {
            Scalar::Null => Ok(None),
            Scalar::Bytes(bytes) => Ok(Some(bytes)),
        }
    }
}

/// Creates the import with this name.
pub(crate) fn resolve(store: &mut Store<State>, name: &str) -> Option<Func> {
    macro_rules! import {
        (|$memory:pat_param, $state:ident $(, $arg:ident: $type:ty)*| $body:expr) => {
            Func::wrap(
                store,
                |caller: Caller<'_, State>, $($arg: $type),*| enter(caller, |$memory, $state| $body)
            )
        };
    }
    Some(match name {
        "key_count" => import!(|_, state| Ok(state.key_count as u32)),
        "arg_count" => import!(|_, state| Ok((state.inputs.len() - state.key_count) as u32)),
        "key" => import!(|memory, state, index: u32, to: u32, capacity: u32| {
            memory.write(
                to,
                capacity,
                state
                    .input(index as usize)
                    .filter(|_| (index as usize) < state.key_count),
            )
        }),
        "arg" => import!(|memory, state, index: u32, to: u32, capacity: u32| {
            memory.write(to, capacity, state.input(state.key_count + index as usize))
        }),
        "call" => import!(|memory, state, args: u32, count: u32| request_command(
            memory, state, args, count, true
        )),
        "pcall" => import!(|memory, state, args: u32, count: u32| request_command(
            memory, state, args, count, false
        )),
        "result" => import!(|memory, state, to: u32, capacity: u32| memory.write(
            to,
            capacity,
            Some(state.result()?)
        )),
        "result_string" => import!(|memory, state, to: u32, capacity: u32| memory.write(
            to,
            capacity,
            state.result_string()?
        )),
        "result_int" => import!(|_, state| {
            let parse = |digits: &[u8]| {
                str::from_utf8(digits.get(..21).unwrap_or(digits))
                    .ok()?
                    .parse::<i64>()
                    .ok()
            };
            state
                .result_string()?
                .map_or(Some(0), parse)
                .ok_or_else(|| trap("the command's reply is not an integer"))
        }),
        "reply_null" => import!(|_, state| state.reply.null().map_err(trap)),
        "reply_int" => import!(|_, state, value: i64| state.reply.integer(value).map_err(trap)),
        "reply_string" => import!(|memory, state, from: u32, length: u32| state
            .reply
            .string(memory.read(from, length)?)
            .map_err(trap)),
        "reply_array" => import!(|_, state, length: u32| state.reply.array(length).map_err(trap)),
        "reply_result" => import!(|memory, state| {
            memory.copied_bytes += state.result()?.len();
            state.reply.forward(&state.result).map_err(trap)
        }),
        "fail" => import!(|memory, _state, from: u32, length: u32| {
            let message =
                String::from_utf8_lossy(memory.read(from, length.min(MESSAGE_BYTES_MAX))?);
            Err::<(), _>(wasmi::Error::host(Error::Failed(message.into_owned())))
        }),
        "log" => import!(|memory, state, from: u32, length: u32| {
            Err::<(), _>(interrupt(
                state,
                Request::Log(memory.range(from, length.min(MESSAGE_BYTES_MAX))?),
            ))
        }),
        "counter_add" => import!(|memory, state, name: u32, length: u32, value: f64| {
            state
                .metrics
                .record(MetricKind::Counter, memory.read(name, length)?, value)
                .map_err(trap)
        }),
        "gauge_set" => import!(|memory, state, name: u32, length: u32, value: f64| {
            state
                .metrics
                .record(MetricKind::Gauge, memory.read(name, length)?, value)
                .map_err(trap)
        }),
        _ => return None,
    })
}

/// Runs an import, and charges fuel for its work.
fn enter<T>(
    mut caller: Caller<'_, State>,
    body: impl FnOnce(&mut GuestMemory<'_>, &mut State) -> Outcome<T>,
) -> Outcome<T> {
    let (bytes, state) = match caller.data().memory {
        Some(memory) => memory.data_and_store_mut(&mut caller),
        None => (&mut [][..], caller.data_mut()),
    };
    let mut memory = GuestMemory {
        bytes,
        copied_bytes: 0,
    };
    let outcome = body(&mut memory, state);
    let fuel = if state.request.is_some() {
        REQUEST_FUEL
    } else {
        IMPORT_FUEL
    } + (memory.copied_bytes / BYTES_PER_FUEL) as u64;
    caller.set_fuel(caller.get_fuel()?.saturating_sub(fuel))?;
    outcome
}

/// `args` is the address of `count` pairs of an address and a length.
fn request_command(
    memory: &mut GuestMemory<'_>,
    state: &mut State,
    args: u32,
    count: u32,
    fails_on_error: bool,
) -> Outcome<u32> {
    if !(1..=COMMAND_ARGS_MAX).contains(&count) {
        return Err(trap(format!(
            "a command must have 1 to {COMMAND_ARGS_MAX} arguments"
        )));
    }
    state.command.clear();
    for pair in memory.range(args, count * 8)?.step_by(8) {
        let number = |at: usize| {
            u32::from_le_bytes(
                *memory.bytes[at..]
                    .first_chunk()
                    .expect("the range was checked"),
            )
        };
        let from = number(pair);
        let length = number(pair + 4);
        state.command.push(memory.range(from, length)?);
    }
    // The arguments may overlap.
    if state.command.iter().map(Range::len).sum::<usize>() > MEMORY_BYTES_MAX {
        return Err(trap("a command exceeds 64 MiB"));
    }
    Err(interrupt(state, Request::Command { fails_on_error }))
}

fn interrupt(state: &mut State, request: Request) -> wasmi::Error {
    state.request = Some(request);
    wasmi::Error::i32_exit(0)
}

fn trap(cause: impl Into<String>) -> wasmi::Error {
    wasmi::Error::host(Error::Trap(cause.into()))
}

/// The module's exported memory.
struct GuestMemory<'a> {
    bytes: &'a mut [u8],
    copied_bytes: usize,
}

impl GuestMemory<'_> {
    fn range(&mut self, from: u32, length: u32) -> Outcome<Range<usize>> {
        let range = from as usize..from as usize + length as usize;
        self.copied_bytes += range.len();
        match self.bytes.len() {
            size if range.end <= size => Ok(range),
            0 => Err(trap("the module exports no `memory`, or an empty one")),
            _ => Err(trap("an address is outside the memory")),
        }
    }

    fn read(&mut self, from: u32, length: u32) -> Outcome<&[u8]> {
        self.range(from, length).map(|range| &self.bytes[range])
    }

    /// Copies as much of `value` as fits. Returns its whole length, or -1 if there is none.
    fn write(&mut self, to: u32, capacity: u32, value: Option<&[u8]>) -> Outcome<i32> {
        let Some(value) = value else { return Ok(-1) };
        let length = i32::try_from(value.len()).unwrap_or(i32::MAX);
        let range = self.range(to, capacity.min(length as u32))?;
        self.bytes[range.clone()].copy_from_slice(&value[..range.len()]);
        Ok(length)
    }
}
