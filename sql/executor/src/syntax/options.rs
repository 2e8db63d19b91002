//! Lists of named options.

use sql_planner::binder::{NoCatalog, bind_type};
use sql_syntax::ast::{DefElem, Node, Value};
use sql_types::{Error, Result};

use super::{Name, SequenceOption, reject};
use crate::foundation::settings::parse_bool;

/// A word, string or number as text.
pub(crate) fn text(value: &Node) -> Result<String> {
    Ok(match value {
        Node::String(text) | Node::Number(text) => text.clone(),
        Node::Boolean(flag) => flag.to_string(),
        Node::Star => "*".to_owned(),
        Node::TypeName(name) => name.names.join("."),
        Node::Const(constant, _) => match &**constant {
            Value::String(text) | Value::Number(text) => text.clone(),
            Value::Integer(number) => number.to_string(),
            _ => return Err(value.unsupported()),
        },
        _ => return Err(value.unsupported()),
    })
}

/// An option without a value is on.
pub(super) fn is_enabled(option: &DefElem) -> Result<bool> {
    let value = option.arg.given().map(text).transpose()?;
    value
        .map_or(Some(true), |value| parse_bool(&value))
        .ok_or_else(|| error!(SYNTAX_ERROR, "{} requires a Boolean value", option.defname))
}

/// Accepts what only tunes PostgreSQL's page layout and vacuuming.
pub(super) fn check_storage(parameters: &[DefElem], method: &str, tablespace: &str) -> Result<()> {
    for parameter in parameters {
        let name = parameter.defname.as_str();
        let is_tuning = matches!(
            name,
            "fillfactor"
                | "deduplicate_items"
                | "parallel_workers"
                | "toast_tuple_target"
                | "fastupdate"
                | "gin_pending_list_limit"
                | "buffering"
                | "pages_per_range"
                | "autosummarize"
        ) || name.starts_with("autovacuum_")
            || name.starts_with("vacuum_");
        if !is_tuning && (name != "oids" || is_enabled(parameter)?) {
            return Err(Error::unsupported(format!("the storage parameter {name}")));
        }
    }
    reject(&[(!matches!(method, "" | "heap"), "a table access method")])?;
    let hint = "ALTER TABLE ... SET TABLESPACE pins an existing table to a group.";
    reject(&[(!matches!(tablespace, "" | "pg_default"), "TABLESPACE")])
        .map_err(|error| error.with_hint(hint))
}

pub(super) fn sequence_options<'a>(
    options: impl IntoIterator<Item = &'a DefElem>,
) -> Result<Vec<SequenceOption>> {
    let mut parsed: Vec<SequenceOption> = Vec::new();
    for option in options {
        let number = || {
            let text = text(&option.arg)?;
            text.parse().map_err(|_| {
                error!(
                    NUMERIC_VALUE_OUT_OF_RANGE,
                    "value \"{text}\" is out of range for type bigint"
                )
            })
        };
        let optional_number = || option.arg.given().map(|_| number()).transpose();
        let new = match (option.defname.as_str(), &option.arg) {
            ("as", Node::TypeName(name)) => SequenceOption::Type(bind_type(name, &NoCatalog)?.0),
            ("increment", _) => SequenceOption::Increment(number()?),
            ("start", _) => SequenceOption::Start(number()?),
            ("cache", _) => SequenceOption::Cache(number()?),
            ("restart", _) => SequenceOption::Restart(optional_number()?),
            ("minvalue", _) => SequenceOption::Min(optional_number()?),
            ("maxvalue", _) => SequenceOption::Max(optional_number()?),
            ("cycle", _) => SequenceOption::Cycle(is_enabled(option)?),
            ("owned_by", owner) if owner.items() == [Node::String("none".to_owned())] => {
                SequenceOption::OwnedBy(None)
            }
            ("owned_by", owner) => SequenceOption::OwnedBy(Some(Name::with_member(owner)?)),
            ("sequence_name", name) => SequenceOption::Name(Name::of(name)?),
            ("logged" | "unlogged", _) => continue,
            (name, _) => bail!(SYNTAX_ERROR, "invalid sequence option {name}"),
        };
        if parsed
            .iter()
            .any(|other| std::mem::discriminant(other) == std::mem::discriminant(&new))
        {
            return Err(option
                .location
                .attach_to(Error::syntax("conflicting or redundant options")));
        }
        parsed.push(new);
    }
    Ok(parsed)
}

pub(super) fn view_options(
    options: &[DefElem],
    resets: bool,
) -> Result<Vec<(String, Option<String>)>> {
    let parsed = options.iter().map(|option| {
        let value = match option.defname.as_str() {
            "security_barrier" | "security_invoker" | "check_option" if resets => None,
            "security_barrier" | "security_invoker" => Some(is_enabled(option)?.to_string()),
            "check_option"
                if let Ok(value) = text(&option.arg)
                    && matches!(value.as_str(), "local" | "cascaded") =>
            {
                Some(value)
            }
            name => bail!(INVALID_PARAMETER_VALUE, "invalid view option \"{name}\""),
        };
        Ok((option.defname.clone(), value))
    });
    parsed.collect()
}

/// Lower-case option names, each with no value, one value or a list of columns.
pub type CopyOptions = Vec<(String, Vec<String>)>;

/// The options of `EXPLAIN`.
#[derive(Clone, Copy, Debug)]
pub struct ExplainOptions {
    /// Whether the statement is run and measured.
    pub analyze: bool,
    /// Whether estimates are shown.
    pub costs: bool,
    /// Whether the times of operators are shown.
    pub timing: bool,
    /// Whether the time of the whole statement is shown.
    pub summary: bool,
    /// JSON rather than text.
    pub json: bool,
}

impl ExplainOptions {
    /// The defaults, with or without `ANALYZE`.
    pub fn new(analyze: bool) -> Self {
        Self {
            analyze,
            costs: true,
            timing: true,
            summary: analyze,
            json: false,
        }
    }
}
