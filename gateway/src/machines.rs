//! Translates state machine operations with JSON parameters into `SM.*` commands, for RCP and REST.

use crate::answer;
use crate::caller::Caller;
use crate::pool::{Pool, PoolError};
use Kind::{Document, Names, Number, Raw, Text};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::value::RawValue;
use std::collections::BTreeMap;
use std::fmt::Display;
use utoipa::ToSchema;

pub(crate) const BATCH_OPS_MAX: usize = 100;

pub(crate) type Command = Vec<String>;

/// How parameters are interpreted.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Dialect {
    /// As rstmdb does: unknown fields are ignored, and the default context is null.
    Rcp,
    /// Unknown fields are errors.
    Rest,
}

#[derive(Clone, Copy)]
enum Kind {
    Text,
    Number,
    /// Any JSON value, passed on as written.
    Raw,
    /// An object, or a string that holds JSON or YAML.
    Document,
    /// An array of strings, each of which repeats the keyword.
    Names,
}

/// A parameter's name, its keyword in the command, and its type. Those without a keyword are
/// required.
type Parameter = (&'static str, &'static str, Kind);

const ID: Parameter = ("instance_id", "", Text);
const OPTIONAL_ID: Parameter = ("instance_id", "ID", Text);
const MACHINE: Parameter = ("machine", "", Text);
const VERSION: Parameter = ("version", "", Number);
const OPTIONAL_VERSION: Parameter = ("version", "VERSION", Number);
const DEFINITION: Parameter = ("definition", "", Document);
const STATE: Parameter = ("state", "STATE", Text);
const PAYLOAD: Parameter = ("payload", "PAYLOAD", Raw);
const KEY: Parameter = ("idempotency_key", "KEY", Text);
const IF_STATE: Parameter = ("expected_state", "IFSTATE", Text);
const IF_OFFSET: Parameter = ("expected_wal_offset", "IFOFFSET", Number);
const FROM: Parameter = ("from_offset", "FROM", Number);
const CURSOR: Parameter = ("cursor", "FROM", Text);
const AFTER: Parameter = ("after", "AFTER", Text);
const LIMIT: Parameter = ("limit", "LIMIT", Number);

fn signature(op: &str) -> Option<(&'static str, &'static [Parameter])> {
    Some(match op {
        "PUT_MACHINE" => ("SM.DEFINE", &[MACHINE, VERSION, DEFINITION]),
        "VALIDATE_MACHINE" => ("SM.VALIDATE", &[DEFINITION]),
        "GET_MACHINE" => ("SM.MACHINE", &[MACHINE, OPTIONAL_VERSION]),
        "GRAPH_MACHINE" => (
            "SM.GRAPH",
            &[MACHINE, OPTIONAL_VERSION, ("format", "FORMAT", Text)],
        ),
        "LIST_MACHINES" => ("SM.MACHINES", &[AFTER]),
        "COUNT_INSTANCES" => ("SM.COUNTS", &[MACHINE]),
        "CREATE_INSTANCE" => (
            "SM.CREATE",
            &[
                MACHINE,
                OPTIONAL_ID,
                OPTIONAL_VERSION,
                ("initial_ctx", "CTX", Raw),
                KEY,
            ],
        ),
        "GET_INSTANCE" => (
            "SM.GET",
            &[
                ID,
                ("at_offset", "OFFSET", Number),
                ("at_time", "TIME", Number),
            ],
        ),
        "LIST_INSTANCES" => (
            "SM.LIST",
            &[
                ("machine", "MACHINE", Text),
                STATE,
                AFTER,
                ("offset", "SKIP", Number),
                LIMIT,
            ],
        ),
        "APPLY_EVENT" => (
            "SM.APPLY",
            &[
                ID,
                ("event", "", Text),
                PAYLOAD,
                ("event_id", "EVENTID", Text),
                IF_STATE,
                IF_OFFSET,
                KEY,
            ],
        ),
        "MIGRATE_INSTANCE" => (
            "SM.MIGRATE",
            &[ID, VERSION, STATE, PAYLOAD, IF_STATE, IF_OFFSET, KEY],
        ),
        "DELETE_INSTANCE" => ("SM.DELETE", &[ID, IF_STATE, IF_OFFSET, KEY]),
        "INSTANCE_HISTORY" => ("SM.HISTORY", &[ID, FROM, LIMIT]),
        "WAL_READ" => ("SM.LOG", &[FROM, CURSOR, LIMIT]),
        "READ_EVENTS" => (
            "SM.WATCH",
            &[
                OPTIONAL_ID,
                FROM,
                CURSOR,
                LIMIT,
                ("machines", "MACHINE", Names),
                ("events", "EVENT", Names),
                ("from_states", "FROMSTATE", Names),
                ("to_states", "TOSTATE", Names),
            ],
        ),
        _ => return None,
    })
}

/// An error about the client's input, which `cause` may quote.
pub(crate) fn bad_request(cause: impl Display) -> PoolError {
    PoolError::Refused(format!("BAD_REQUEST {:.500}", cause.to_string()))
}

/// An operation's parameters. Null counts as absent.
#[derive(Default, Deserialize)]
#[serde(transparent)]
pub(crate) struct Params(Option<BTreeMap<String, Option<Box<RawValue>>>>);

impl Params {
    fn take_raw(&mut self, name: &str) -> Option<Box<RawValue>> {
        self.0.as_mut()?.remove(name)?
    }

    pub(crate) fn take<T: DeserializeOwned>(&mut self, name: &str) -> Result<Option<T>, PoolError> {
        self.take_raw(name)
            .map(|value| parse(name, &value))
            .transpose()
    }

    pub(crate) fn require<T: DeserializeOwned>(&mut self, name: &str) -> Result<T, PoolError> {
        self.take(name)?.ok_or_else(|| missing(name))
    }

    pub(crate) fn with(mut self, name: &str, value: impl serde::Serialize) -> Params {
        self.0.get_or_insert_default().insert(
            name.to_owned(),
            serde_json::value::to_raw_value(&value).ok(),
        );
        self
    }
}

fn parse<T: DeserializeOwned>(name: &str, value: &RawValue) -> Result<T, PoolError> {
    serde_json::from_str(value.get()).map_err(|error| bad_request(format!("{name}: {error}")))
}

fn missing(name: &str) -> PoolError {
    bad_request(format!("missing field `{name}`"))
}

/// One state machine operation.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct MachineOperation {
    /// Its name in RCP, such as `APPLY_EVENT`.
    pub(crate) op: String,
    /// Its parameters, such as `instance_id` and `event`.
    #[serde(default)]
    #[schema(value_type = Option<Object>)]
    pub(crate) params: Params,
}

/// Whether [`command`] knows the operation.
pub(crate) fn is_command(op: &str) -> bool {
    signature(op).is_some()
}

pub(crate) fn command(
    op: &str,
    mut params: Params,
    dialect: Dialect,
) -> Result<Command, PoolError> {
    let (name, parameters) =
        signature(op).ok_or_else(|| bad_request(format!("unknown operation `{op}`")))?;
    let mut command = vec![name.to_owned()];
    for &(name, keyword, kind) in parameters {
        let mut push = |value: String| {
            command.extend(
                (!keyword.is_empty())
                    .then(|| keyword.to_owned())
                    .into_iter()
                    .chain([value]),
            )
        };
        match (params.take_raw(name), kind) {
            (None, _) if keyword.is_empty() => return Err(missing(name)),
            (None, _) if keyword == "CTX" && dialect == Dialect::Rcp => push("null".to_owned()),
            (None, _) => {}
            (Some(value), Text) => push(parse(name, &value)?),
            (Some(value), Number) => push(parse::<u64>(name, &value)?.to_string()),
            (Some(value), Names) => parse::<Vec<String>>(name, &value)?
                .into_iter()
                .for_each(push),
            (Some(value), Document) if value.get().starts_with('"') => push(parse(name, &value)?),
            (Some(value), Raw | Document) => push(Box::<str>::from(value).into()),
        }
    }
    match (dialect, params.0.iter().flatten().next()) {
        (Dialect::Rest, Some((name, _))) => {
            return Err(bad_request(format!("unknown field `{name}`")));
        }
        (Dialect::Rcp, _) if op == "PUT_MACHINE" => command.push("LENIENT".to_owned()),
        _ => {}
    }
    Ok(command)
}

/// Whether two commands may share a pipeline. Stores can be in different groups, so a command for
/// all of them could overtake others.
pub(crate) fn may_pipeline(first: &Command, second: &Command) -> bool {
    const FOR_ONE_INSTANCE: [&str; 6] = [
        "SM.APPLY",
        "SM.CREATE",
        "SM.DELETE",
        "SM.GET",
        "SM.HISTORY",
        "SM.MIGRATE",
    ];
    first[0] == second[0]
        || [first, second]
            .iter()
            .all(|command| FOR_ONE_INSTANCE.contains(&command[0].as_str()))
}

pub(crate) fn check_batch_size(operations: usize) -> Result<(), PoolError> {
    if operations > BATCH_OPS_MAX {
        Err(bad_request(format!(
            "a batch has at most {BATCH_OPS_MAX} operations"
        )))
    } else {
        Ok(())
    }
}

pub(crate) fn atomic_batch(
    operations: Vec<MachineOperation>,
    dialect: Dialect,
) -> Result<Command, PoolError> {
    check_batch_size(operations.len())?;
    let mut batch = vec!["SM.BATCH".to_owned()];
    for MachineOperation { op, params } in operations {
        let mut part = match op.as_str() {
            "PING" => vec![op],
            op if is_command(op) => command(op, params, dialect)?,
            op => {
                return Err(bad_request(format!(
                    "`{op}` is not allowed in an atomic batch"
                )));
            }
        };
        part[0] = part[0].replace("SM.", "");
        batch.push(part.len().to_string());
        batch.extend(part);
    }
    Ok(batch)
}

/// Runs a command and returns its JSON reply.
pub(crate) async fn call(
    pool: &Pool,
    caller: &Caller,
    command: &[impl AsRef<[u8]>],
) -> Result<String, PoolError> {
    answer::text(pool.ask(caller, command).await?)
}
