//! A script under way, from its start to its end.
//!
//! What it promises: every run ends by itself. One that is dropped while it waits is woken once more, finds that it has been killed, and
//! goes the way of an error to its end; only then is its seat free.

use std::fmt;
use std::rc::Rc;

use crate::coroutine::{CoroutineOwner, Pause, ScriptCoroutine, Task};
use crate::host::Host;
use crate::library::{Function, Registered};
use crate::script::Script;
use crate::vm::Vm;

/// How far a script has come.
#[derive(Debug)]
#[must_use = "a script that waits is killed when it is dropped"]
pub enum Step {
    /// It has ended: its reply, be it an error, is written.
    Done,
    /// It waits, and goes on where it was when it is resumed.
    Suspended(Run),
}

/// A script that waits. Dropping it kills the script, which then can do nothing but end.
pub struct Run {
    machine: Rc<Vm>,
    /// `None` once the script has ended.
    place: Option<(CoroutineOwner, Hold)>,
}

impl Run {
    /// Lets the script go on until it ends or wants to wait again. See [`Runtime::run`](crate::Runtime::run).
    pub fn resume(mut self, host: &mut dyn Host, reply: &mut Vec<u8>) -> Step {
        match self.seat().take_turn(Some(host), reply) {
            Pause::Suspended => Step::Suspended(self),
            Pause::Done => {
                self.leave();
                Step::Done
            }
        }
    }

    /// Sees to it that the script, when it is resumed, ends with the error of `SCRIPT KILL`.
    pub fn kill(&mut self) {
        self.seat().kill();
    }

    fn seat(&self) -> &ScriptCoroutine {
        &self.place.as_ref().expect("a run that waits has its seat").0
    }

    fn leave(&mut self) {
        if let Some((seat, hold)) = self.place.take() {
            hold.release(&self.machine);
            self.machine.seat_give(seat);
        }
    }
}

impl Drop for Run {
    fn drop(&mut self) {
        if let Some((seat, _)) = &self.place {
            seat.kill();
            let pause = seat.take_turn(None, &mut Vec::new());
            assert_eq!(pause, Pause::Done, "a script that was killed waits for nothing");
            self.leave();
        }
    }
}

impl fmt::Debug for Run {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Run").finish_non_exhaustive()
    }
}

/// What must stay while a task runs: its name, and the function that is in use.
pub(crate) enum Hold {
    Script {
        script: Script,
        /// A function made for this run alone.
        extra: Option<i32>,
    },
    Function(#[expect(dead_code, reason = "it holds the name")] Function),
}

impl Hold {
    #[inline]
    fn release(self, machine: &Vm) {
        match self {
            Hold::Script { extra: Some(function), .. } => machine.forget(function),
            Hold::Script { script, extra: None } => script.0.busy.set(false),
            Hold::Function(_) => {}
        }
    }
}

/// Gives a task its first turn.
#[inline]
pub(crate) fn start(machine: &Rc<Vm>, task: Task, hold: Hold, host: &mut dyn Host, reply: &mut Vec<u8>) -> Step {
    let Some(seat) = machine.seat_take() else {
        hold.release(machine);
        reply.extend_from_slice(b"-ERR not enough memory for another script\r\n");
        return Step::Done;
    };
    seat.prepare(task);
    match seat.take_turn(Some(host), reply) {
        Pause::Done => {
            hold.release(machine);
            machine.seat_give(seat);
            Step::Done
        }
        Pause::Suspended => Step::Suspended(Run { machine: machine.clone(), place: Some((seat, hold)) }),
    }
}

/// Runs a library to its end; answers what it has registered, and its error.
pub(crate) fn load(machine: &Vm, task: Task, host: &mut dyn Host) -> (Vec<Registered>, Option<String>) {
    let Some(seat) = machine.seat_take() else {
        return (Vec::new(), Some("not enough memory".to_string()));
    };
    seat.prepare(task);
    let mut error = Vec::new();
    let pause = seat.take_turn(Some(host), &mut error);
    assert_eq!(pause, Pause::Done, "a library that loads waits for nothing");
    let registered = std::mem::take(seat.registered());
    machine.seat_give(seat);
    let error = String::from_utf8_lossy(&error).trim_start_matches('-').trim_end().to_string();
    (registered, (!error.is_empty()).then_some(error))
}
