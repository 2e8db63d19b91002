//! Functions in `LANGUAGE wasm`. See `docs/plugins.md`.
//!
//! Numbers and booleans are the parameters and the result of the exported function. Other values
//! pass through `arg` and `reply_string`.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Mutex};
use std::time::Instant;

use plugins::{Flow, Instance, MetricKind, Module, Scalar, Val, ValType};
use sql_planner::metadata::Oid;
use sql_planner::objects::{Object, Routine, RoutineKind};
use sql_types::{Datum, Error, Memory, Result, Type};

use super::Context;
use crate::foundation::lock;

/// Per session. A full cache is emptied.
const CACHED_INSTANCES_MAX: usize = 64;
/// Per database, between two reports to the engine.
const PENDING_METRICS_MAX: usize = 256;

/// A session's idle instances, each with the version of the function that it is for.
#[derive(Default)]
pub(crate) struct Instances(Mutex<HashMap<Oid, Cached>>);

type Cached = (Arc<Object>, Box<Instance>);

/// Values by whether the metric is a counter, and its name.
type MetricValues = BTreeMap<(bool, String), f64>;

/// The custom metrics that the engine has not received yet, by database.
#[derive(Default)]
pub(crate) struct PendingMetrics(Mutex<HashMap<String, MetricValues>>);

impl PendingMetrics {
    pub(crate) fn take(&self) -> HashMap<String, MetricValues> {
        std::mem::take(&mut lock(&self.0))
    }

    fn record(&self, database: &str, (kind, name, value): (MetricKind, String, f64)) {
        let mut all = lock(&self.0);
        let key = (kind == MetricKind::Counter, name);
        let values = all.entry(database.to_owned()).or_default();
        if values.len() < PENDING_METRICS_MAX || values.contains_key(&key) {
            let known = values.entry(key).or_default();
            *known = if kind == MetricKind::Counter {
                *known + value
            } else {
                value
            };
        }
    }
}

/// The WebAssembly type of an SQL type that is passed by value.
fn value_type(ty: Type) -> Option<ValType> {
    match ty.base() {
        Type::Bool | Type::Int2 | Type::Int4 => Some(ValType::I32),
        Type::Int8 => Some(ValType::I64),
        Type::Float4 => Some(ValType::F32),
        Type::Float8 => Some(ValType::F64),
        _ => None,
    }
}

/// Checks that the module of a new function is valid, and has an export of the right type.
pub(crate) fn validate(context: &Context, object: &Object) -> Result<()> {
    let (_, routine) = context.catalog().require_routine(object.oid)?;
    let has_pseudo_type = routine.inputs().any(|input| input.ty.is_pseudo())
        || (routine.result.is_pseudo() && routine.result != Type::Void);
    ensure!(
        routine.kind == RoutineKind::Function && !routine.returns_set && !has_pseudo_type,
        FEATURE_NOT_SUPPORTED,
        "LANGUAGE wasm supports only functions that return one value, without pseudo-types"
    );
    let module =
        Module::compile(routine.body.as_bytes()).map_err(|error| convert_error(error, object))?;
    let name = &routine.export;
    let Some(export) = module.exports().find(|export| export.name == *name) else {
        bail!(
            UNDEFINED_FUNCTION,
            "the WebAssembly module exports no function \"{name}\""
        )
    };
    let describe = |params: &[ValType], results: &[ValType]| {
        format!("{params:?} -> {results:?}").to_lowercase()
    };
    let params: Vec<ValType> = routine
        .inputs()
        .filter_map(|input| value_type(input.ty))
        .collect();
    let found = describe(&export.params, &export.results);
    let needed = describe(&params, value_type(routine.result).as_slice());
    ensure!(
        found == needed,
        INVALID_FUNCTION_DEFINITION,
        "the export \"{name}\" has the type {found}, but the function needs {needed}"
    );
    instantiate(context, &module)
        .map(drop)
        .map_err(|error| convert_error(error, object))
}

pub(crate) fn call(
    context: &Context,
    object: &Arc<Object>,
    routine: &Routine,
    args: &[Datum],
    result: Type,
) -> Result<Datum> {
    let mut params = Vec::new();
    let mut texts = Vec::new();
    for (input, value) in routine.inputs().zip(args) {
        context.check_domains(input.ty, value)?;
        match (value_type(input.ty), value) {
            (Some(_), Datum::Null) => {
                return context
                    .check_domains(result, &Datum::Null)
                    .map(|()| Datum::Null);
            }
            (Some(ty), value) => params.push(to_value(ty, value)),
            (None, Datum::Null) => texts.push(None),
            (None, Datum::Bytea(bytes)) => texts.push(Some(bytes.to_vec())),
            (None, value) => texts.push(Some(value.to_text(input.ty.base(), context).into_bytes())),
        }
    }
    let session = context.session();
    let cached = lock(&session.wasm_instances.0)
        .remove(&object.oid)
        .filter(|(known, _)| Arc::ptr_eq(known, object));
    let create = || instantiate(context, &Module::compile(routine.body.as_bytes())?);
    let mut instance = cached
        .map_or_else(create, |(_, instance)| Ok(instance))
        .map_err(|error| convert_error(error, object))?;
    let mut host = SqlHost {
        context,
        started: None,
        stopped_by: None,
    };
    let started = instance.start(
        &routine.export,
        params,
        texts.iter().map(Option::as_deref),
        0,
        false,
    );
    let outcome = started.and_then(|()| instance.run(&mut host));
    instance.metrics().drain().for_each(|metric| {
        session
            .instance
            .custom_metrics
            .record(&context.catalog().database().name, metric)
    });
    outcome.map_err(|error| {
        host.stopped_by
            .unwrap_or_else(|| convert_error(error, object))
    })?;
    let value = to_datum(context, &instance, result.base())?;
    let mut cache = lock(&session.wasm_instances.0);
    if cache.len() == CACHED_INSTANCES_MAX || session.memory.used() > session.memory.limit() / 2 {
        cache.clear();
    }
    cache.extend(
        instance
            .recycle()
            .map(|instance| (object.oid, (object.clone(), instance))),
    );
    drop(cache);
    context.check_domains(result, &value).map(|()| value)
}

fn instantiate(context: &Context, module: &Module) -> Result<Box<Instance>, plugins::Error> {
    Instance::new(
        module,
        Box::new(SessionBudget(context.session().memory.clone())),
    )
    .map(Box::new)
}

fn to_value(ty: ValType, value: &Datum) -> Val {
    match (ty, value) {
        (ValType::F32, Datum::Float(number)) => (*number as f32).into(),
        (_, Datum::Float(number)) => (*number).into(),
        (_, Datum::Bool(flag)) => i32::from(*flag).into(),
        (ValType::I32, value) => (value.as_int().unwrap_or_default() as i32).into(),
        (_, value) => value.as_int().unwrap_or_default().into(),
    }
}

fn to_datum(context: &Context, instance: &Instance, ty: Type) -> Result<Datum> {
    let reply = Some(instance.reply())
        .filter(|reply| !reply.is_empty())
        .map(Scalar::of);
    Ok(match (reply, instance.results().first()) {
        _ if ty == Type::Void => "".into(),
        (Some(Some(Scalar::Null)), _) | (None, None) => Datum::Null,
        (Some(Some(Scalar::Bytes(bytes))), None) if ty == Type::Bytea => Datum::Bytea(bytes.into()),
        (Some(Some(Scalar::Bytes(bytes))), None) => match str::from_utf8(bytes) {
            Ok(text) if !text.contains('\0') => Datum::from_text(text, ty, context)?,
            _ => bail!(
                CHARACTER_NOT_IN_REPERTOIRE,
                "the function's reply is not valid UTF-8, or has a zero byte"
            ),
        },
        (None, Some(Val::I32(number))) if ty == Type::Bool => Datum::Bool(*number != 0),
        (None, Some(Val::I32(number))) => {
            ensure!(
                ty != Type::Int2 || i16::try_from(*number).is_ok(),
                NUMERIC_VALUE_OUT_OF_RANGE,
                "smallint out of range"
            );
            Datum::Int((*number).into())
        }
        (None, Some(Val::I64(number))) => Datum::Int(*number),
        (None, Some(Val::F32(number))) => Datum::Float(f32::from(*number).into()),
        (None, Some(Val::F64(number))) => Datum::Float((*number).into()),
        _ => bail!(
            EXTERNAL_ROUTINE_INVOCATION_EXCEPTION,
            "the function's reply is not a value of type {ty}"
        ),
    })
}

fn convert_error(error: plugins::Error, object: &Object) -> Error {
    let name = &object.name;
    match error {
        plugins::Error::Invalid(_) => error!(INVALID_FUNCTION_DEFINITION, "{error}"),
        plugins::Error::Failed(message) => {
            error!(RAISE_EXCEPTION, "{}", message.replace('\0', " "))
        }
        plugins::Error::Memory => error!(OUT_OF_MEMORY, "{error}, in function {name}"),
        plugins::Error::Timeout | plugins::Error::Stopped => {
            error!(QUERY_CANCELED, "{error}, in function {name}")
        }
        plugins::Error::Trap(_) => {
            error!(EXTERNAL_ROUTINE_EXCEPTION, "{error}, in function {name}")
        }
    }
}

struct SessionBudget(Memory);

impl plugins::Budget for SessionBudget {
    fn try_take(&self, bytes: usize) -> bool {
        self.0.check(bytes).map(|()| self.0.grow(bytes)).is_ok()
    }

    fn release(&self, bytes: usize) {
        self.0.shrink(bytes);
    }
}

struct SqlHost<'a> {
    context: &'a Context,
    started: Option<Instant>,
    stopped_by: Option<Error>,
}

impl plugins::Host for SqlHost<'_> {
    fn call(&mut self, _: &[&[u8]], _: &mut Vec<u8>) -> Flow {
        self.stopped_by = Some(error!(
            FEATURE_NOT_SUPPORTED,
            "an SQL function cannot run commands"
        ));
        Flow::Stop
    }

    fn log(&mut self, message: &[u8]) {
        let message = String::from_utf8_lossy(message).replace('\0', " ");
        self.context
            .session()
            .notify("NOTICE", error!(SUCCESSFUL_COMPLETION, "{message}"));
    }

    fn clock_seconds(&mut self) -> f64 {
        self.started
            .get_or_insert_with(Instant::now)
            .elapsed()
            .as_secs_f64()
    }

    fn pulse(&mut self) -> Flow {
        self.stopped_by = self.context.check_interrupt().err();
        if self.stopped_by.is_some() {
            Flow::Stop
        } else {
            Flow::Continue
        }
    }
}
