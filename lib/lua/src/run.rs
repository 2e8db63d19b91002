//! The lifecycle of a script invocation.
//!
//! Every run finishes normally. A run that is dropped while suspended is killed and resumed once
//! more, so that it exits through a Lua error. Only then is its coroutine reused.

use std::fmt;
use std::rc::Rc;

use crate::coroutine::{CoroutineOwner, Pause, ScriptCoroutine, Task};
use crate::host::Host;
use crate::library::{Function, Registered};
use crate::script::Script;
use crate::vm::Vm;
use crate::wasm::WasmRun;

/// The state of a script after it was started or resumed.
#[derive(Debug)]
#[must_use = "a suspended script is killed when it is dropped"]
pub enum Step {
    /// The script finished, and its reply or error is written.
    Done,
    /// The script is suspended and can be resumed.
    Suspended(Run),
}

impl Step {
    pub(crate) fn of_wasm(suspended: Option<WasmRun>) -> Step {
        suspended.map_or(Step::Done, |run| Step::Suspended(Run(Suspended::Wasm(run))))
    }
}

/// A suspended script. Dropping it kills the script.
pub struct Run(Suspended);

enum Suspended {
    Lua(LuaRun),
    Wasm(WasmRun),
}

impl Run {
    /// Runs the script until it finishes or suspends again. See
    /// [`Runtime::run`](crate::Runtime::run).
    pub fn resume(self, host: &mut dyn Host, reply: &mut Vec<u8>) -> Step {
        match self.0 {
            Suspended::Lua(run) => run.resume(host, reply),
            Suspended::Wasm(run) => Step::of_wasm(run.resume(host, reply)),
        }
    }

    /// Makes the script fail with the `SCRIPT KILL` error when it is resumed.
    pub fn kill(&mut self) {
        match &mut self.0 {
            Suspended::Lua(run) => run.coroutine().kill(),
            Suspended::Wasm(run) => run.is_killed = true,
        }
    }
}

struct LuaRun {
    vm: Rc<Vm>,
    /// `None` once the script has ended.
    state: Option<(CoroutineOwner, RunGuard)>,
}

impl LuaRun {
    fn resume(mut self, host: &mut dyn Host, reply: &mut Vec<u8>) -> Step {
        match self.coroutine().resume(Some(host), reply) {
            Pause::Suspended => Step::Suspended(Run(Suspended::Lua(self))),
            Pause::Done => {
                self.finish();
                Step::Done
            }
        }
    }

    fn coroutine(&self) -> &ScriptCoroutine {
        &self
            .state
            .as_ref()
            .expect("a suspended run has a coroutine")
            .0
    }

    fn finish(&mut self) {
        if let Some((coroutine, guard)) = self.state.take() {
            guard.release(&self.vm);
            self.vm.release_coroutine(coroutine);
        }
    }
}

impl Drop for LuaRun {
    fn drop(&mut self) {
        if let Some((coroutine, _)) = &self.state {
            coroutine.kill();
            let pause = coroutine.resume(None, &mut Vec::new());
            assert_eq!(pause, Pause::Done, "a killed script cannot suspend");
            self.finish();
        }
    }
}

impl fmt::Debug for Run {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Run").finish_non_exhaustive()
    }
}

/// Keeps a task's name and Lua function alive while it runs.
pub(crate) enum RunGuard {
    Script {
        script: Script,
        /// A Lua function compiled for this run only.
        extra: Option<i32>,
    },
    Function(#[expect(dead_code, reason = "it keeps the name alive")] Function),
}

impl RunGuard {
    #[inline]
    fn release(self, vm: &Vm) {
        match self {
            RunGuard::Script {
                extra: Some(function),
                ..
            } => vm.unref(function),
            RunGuard::Script {
                script,
                extra: None,
            } => script.0.busy.set(false),
            RunGuard::Function(_) => {}
        }
    }
}

/// Starts a task and runs it until it finishes or suspends.
#[inline]
pub(crate) fn start(
    vm: &Rc<Vm>,
    task: Task,
    guard: RunGuard,
    host: &mut dyn Host,
    reply: &mut Vec<u8>,
) -> Step {
    let Some(coroutine) = vm.acquire_coroutine() else {
        guard.release(vm);
        reply.extend_from_slice(b"-ERR not enough memory for another script\r\n");
        return Step::Done;
    };
    coroutine.prepare(task);
    match coroutine.resume(Some(host), reply) {
        Pause::Done => {
            guard.release(vm);
            vm.release_coroutine(coroutine);
            Step::Done
        }
        Pause::Suspended => Step::Suspended(Run(Suspended::Lua(LuaRun {
            vm: vm.clone(),
            state: Some((coroutine, guard)),
        }))),
    }
}

/// Runs a library to completion. Returns the functions it registered and its error, if any.
pub(crate) fn load(vm: &Vm, task: Task, host: &mut dyn Host) -> (Vec<Registered>, Option<String>) {
    let Some(coroutine) = vm.acquire_coroutine() else {
        return (Vec::new(), Some("not enough memory".to_string()));
    };
    coroutine.prepare(task);
    let mut error = Vec::new();
    let pause = coroutine.resume(Some(host), &mut error);
    assert_eq!(pause, Pause::Done, "a loading library cannot suspend");
    let registered = std::mem::take(coroutine.registered());
    vm.release_coroutine(coroutine);
    let error = String::from_utf8_lossy(&error)
        .trim_start_matches('-')
        .trim_end()
        .to_string();
    (registered, (!error.is_empty()).then_some(error))
}
