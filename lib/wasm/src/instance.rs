//! An instance of a module, and the call that it is running.

use crate::imports::{self, Request, State};
use crate::memory::Limiter;
use crate::{Budget, CALL_SECONDS_MAX, Error, Metrics, Module};
use smallvec::SmallVec;
use wasmi::{Extern, Func, ResumableCall, Store, TrapCode, Val};

/// The fuel between two calls of [`Host::pulse`]. An instruction takes about one unit.
const SLICE_FUEL: u64 = 100_000;
/// The fuel for a module's start function and `_initialize` together, which cannot be suspended.
const START_FUEL: u64 = 10_000_000;

/// An instance that holds more is not worth keeping between calls.
const IDLE_BYTES_MAX: usize = 16 << 20;
/// The most that each buffer retains between calls.
const IDLE_BUFFER_BYTES_MAX: usize = 64 << 10;

/// The server, as a running function sees it.
pub trait Host {
    /// Runs a command and appends its RESP2 reply. After [`Flow::Suspend`], the same command is
    /// requested again.
    fn call(&mut self, args: &[&[u8]], reply: &mut Vec<u8>) -> Flow;
    /// Reports a function's message, which may contain any bytes.
    fn log(&mut self, message: &[u8]);
    /// Seconds on a monotonic clock.
    fn clock_seconds(&mut self) -> f64;
    /// Called about every 0.1 ms.
    fn pulse(&mut self) -> Flow;
}

/// Whether a call continues.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Flow {
    /// It does.
    Continue,
    /// It does at the next [`Instance::run`].
    Suspend,
    /// It ends with [`Error::Stopped`].
    Stop,
}

/// The state of a call that has not failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Progress {
    /// The function has returned.
    Finished,
    /// The host suspended it.
    Suspended,
}

/// A module's memory and globals, which last from one call to the next.
pub struct Instance {
    store: Store<State>,
    instance: wasmi::Instance,
    step: Step,
    /// The export that was called last, to which `results` belongs.
    last: Option<(String, Func)>,
    results: Vec<Val>,
    /// The clock at the call's first pulse.
    started_seconds: Option<f64>,
}

enum Step {
    Idle,
    Starting(Func, Vec<Val>),
    Interrupted(Box<ResumableCall>),
    /// A call ended early, and may have left the memory inconsistent.
    Broken,
}

impl Instance {
    /// Links the module and runs its initialization.
    pub fn new(module: &Module, budget: Box<dyn Budget>) -> Result<Instance, Error> {
        let mut limiter = Limiter::new(budget);
        if !limiter.charge(module.code_bytes()) {
            return Err(Error::Memory);
        }
        let mut store = Store::new(module.code.engine(), State::new(limiter));
        store.limiter(|state| &mut state.limiter);
        let link = |import: wasmi::ImportType<'_>| {
            let name = format!(
                "{}.{}",
                import.module().escape_debug(),
                import.name().escape_debug()
            );
            let found = imports::resolve(&mut store, import.name())
                .filter(|_| import.module() == imports::MODULE);
            let found = found.ok_or_else(|| {
                Error::Invalid(format!("it imports {name}, which does not exist"))
            })?;
            let expected = found.ty(&store);
            if import.ty().func() == Some(&expected) {
                return Ok(Extern::Func(found));
            }
            let expected =
                format!("{:?} -> {:?}", expected.params(), expected.results()).to_lowercase();
            Err(Error::Invalid(format!(
                "it imports {name} with the wrong type; expected {expected}"
            )))
        };
        let externs = module
            .code
            .imports()
            .map(link)
            .collect::<Result<Vec<_>, _>>()?;
        match initialize(&mut store, module, &externs) {
            Ok(instance) => Ok(Instance {
                store,
                instance,
                step: Step::Idle,
                last: None,
                results: Vec::new(),
                started_seconds: None,
            }),
            Err(_) if store.data().limiter.has_refused => Err(Error::Memory),
            Err(_) if store.data().request.is_some() => Err(Error::Invalid(
                "its initialization runs a command or logs".to_owned(),
            )),
            Err(error) if error.as_trap_code() == Some(TrapCode::OutOfFuel) => Err(Error::Invalid(
                format!("its initialization takes more than {START_FUEL} instructions"),
            )),
            Err(error) => Err(Error::Invalid(format!("its initialization fails: {error}"))),
        }
    }

    /// Prepares a call for [`Instance::run`]. The first `key_count` inputs are the keys.
    pub fn start<'a>(
        &mut self,
        export: &str,
        params: Vec<Val>,
        inputs: impl Iterator<Item = Option<&'a [u8]>>,
        key_count: usize,
        resp3: bool,
    ) -> Result<(), Error> {
        assert!(matches!(self.step, Step::Idle), "the instance is reusable");
        let function = self.select(export)?;
        let state = self.store.data_mut();
        state.inputs.clear();
        state.input_bytes.clear();
        for input in inputs {
            let start = state.input_bytes.len();
            state
                .input_bytes
                .extend_from_slice(input.unwrap_or_default());
            state
                .inputs
                .push(input.map(|input| start..start + input.len()));
        }
        state.result.clear();
        state.reply.reset(resp3);
        state.metrics.drain().for_each(drop);
        state.key_count = key_count;
        state.limiter.has_refused = false;
        self.step = Step::Starting(function, params);
        self.started_seconds = None;
        refuel(&mut self.store, SLICE_FUEL);
        Ok(())
    }

    fn select(&mut self, export: &str) -> Result<Func, Error> {
        if let Some((_, function)) = self.last.as_ref().filter(|(name, _)| name == export) {
            return Ok(*function);
        }
        let function = self.instance.get_func(&self.store, export);
        let function = function.ok_or_else(|| {
            Error::Invalid(format!("it exports no function {}", export.escape_debug()))
        })?;
        self.results
            .resize(function.ty(&self.store).results().len(), Val::I32(0));
        self.last = Some((export.to_owned(), function));
        Ok(function)
    }

    /// Runs the call until it ends or the host suspends it.
    pub fn run(&mut self, host: &mut dyn Host) -> Result<Progress, Error> {
        let mut outcome = match std::mem::replace(&mut self.step, Step::Broken) {
            Step::Starting(function, params) => {
                function.call_resumable(&mut self.store, &params, &mut self.results)
            }
            Step::Interrupted(call) => Ok(*call),
            Step::Idle | Step::Broken => unreachable!("a call is in progress"),
        };
        loop {
            outcome = match outcome {
                Err(error) => return Err(self.explain(&error)),
                Ok(ResumableCall::Finished) => {
                    self.store
                        .data()
                        .reply
                        .finish()
                        .map_err(|cause| Error::Trap(cause.to_owned()))?;
                    self.step = Step::Idle;
                    return Ok(Progress::Finished);
                }
                Ok(ResumableCall::OutOfFuel(call)) => {
                    // A call that already has enough was suspended here.
                    if !self
                        .store
                        .get_fuel()
                        .is_ok_and(|fuel| fuel > call.required_fuel())
                    {
                        refuel(
                            &mut self.store,
                            SLICE_FUEL.saturating_add(call.required_fuel()),
                        );
                        match self.pulse(host)? {
                            Flow::Continue => {}
                            flow => return self.interrupt(flow, ResumableCall::OutOfFuel(call)),
                        }
                    }
                    call.resume(&mut self.store, &mut self.results)
                }
                Ok(ResumableCall::HostTrap(call)) => {
                    let Some(request) = self.store.data_mut().request.take() else {
                        return Err(self.explain(call.host_error()));
                    };
                    match self.serve(&request, host)? {
                        (Flow::Continue, answer) => {
                            call.resume(&mut self.store, answer.as_slice(), &mut self.results)
                        }
                        (flow, _) => {
                            self.store.data_mut().request = Some(request);
                            return self.interrupt(flow, ResumableCall::HostTrap(call));
                        }
                    }
                }
            };
        }
    }

    #[cold]
    fn interrupt(&mut self, flow: Flow, call: ResumableCall) -> Result<Progress, Error> {
        if flow == Flow::Stop {
            return Err(Error::Stopped);
        }
        self.step = Step::Interrupted(Box::new(call));
        Ok(Progress::Suspended)
    }

    fn pulse(&mut self, host: &mut dyn Host) -> Result<Flow, Error> {
        let now = host.clock_seconds();
        if now - *self.started_seconds.get_or_insert(now) > CALL_SECONDS_MAX {
            Err(Error::Timeout)
        } else {
            Ok(host.pulse())
        }
    }

    /// Also returns the import's result.
    fn serve(
        &mut self,
        request: &Request,
        host: &mut dyn Host,
    ) -> Result<(Flow, Option<Val>), Error> {
        let (memory, state) = match self.store.data().memory {
            Some(memory) => memory.data_and_store_mut(&mut self.store),
            None => (&mut [][..], self.store.data_mut()),
        };
        let fails_on_error = match request {
            Request::Log(message) => {
                host.log(&memory[message.clone()]);
                return Ok((Flow::Continue, None));
            }
            Request::Command { fails_on_error } => *fails_on_error,
        };
        let args: SmallVec<&[u8], 8> = state
            .command
            .iter()
            .map(|range| &memory[range.clone()])
            .collect();
        state.result.clear();
        let flow = host.call(&args, &mut state.result);
        match &state.result[..] {
            [b'-', error @ ..] if flow == Flow::Continue && fails_on_error => Err(Error::Failed(
                String::from_utf8_lossy(error.trim_ascii_end()).into_owned(),
            )),
            reply => Ok((
                flow,
                Some(Val::I32(reply.first().copied().unwrap_or(0).into())),
            )),
        }
    }

    fn explain(&self, error: &wasmi::Error) -> Error {
        match error.downcast_ref::<Error>() {
            Some(error) => error.clone(),
            None if self.store.data().limiter.has_refused => Error::Memory,
            None => Error::Trap(error.to_string()),
        }
    }

    /// What the finished function returned.
    pub fn results(&self) -> &[Val] {
        &self.results
    }

    /// The finished call's reply, as RESP. Empty if it gave none.
    pub fn reply(&self) -> &[u8] {
        &self.store.data().reply.bytes
    }

    /// What the call has reported, even if it failed.
    pub fn metrics(&mut self) -> &mut Metrics {
        &mut self.store.data_mut().metrics
    }

    /// Returns the instance if it may and should run another call.
    pub fn recycle(mut self: Box<Self>) -> Option<Box<Instance>> {
        let state = self.store.data_mut();
        for buffer in [
            &mut state.input_bytes,
            &mut state.result,
            &mut state.reply.bytes,
        ] {
            buffer.clear();
            buffer.shrink_to(IDLE_BUFFER_BYTES_MAX);
        }
        let is_small = state.limiter.used_bytes() <= IDLE_BYTES_MAX
            && state.inputs.len().max(state.command.len()) <= 1024;
        (is_small && matches!(self.step, Step::Idle)).then_some(self)
    }
}

fn initialize(
    store: &mut Store<State>,
    module: &Module,
    externs: &[Extern],
) -> Result<wasmi::Instance, wasmi::Error> {
    refuel(store, START_FUEL);
    let instance = wasmi::Instance::new(&mut *store, &module.code, externs)?;
    store.data_mut().memory = instance.get_memory(&*store, "memory");
    if let Some(function) = instance.get_func(&*store, "_initialize") {
        function.call(store, &[], &mut [])?;
    }
    Ok(instance)
}

fn refuel(store: &mut Store<State>, fuel: u64) {
    store
        .set_fuel(fuel)
        .expect("modules are compiled with fuel");
}
