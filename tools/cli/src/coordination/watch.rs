//! `corewheel watch`: prints the versioned keys under a prefix, then every change.

use super::failover::FailoverLink;
use super::{BLOCK_MAX, bytes, element, integer};
use crate::link::WaitPolicy;
use crate::{Output, ToolError, ended, reply};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use clap::Args;
use client::target::TargetOptions;
use serde_json::json;
use std::ffi::OsString;
use std::io::{self, Write};
use std::process::ExitCode;
use wire::{ServerError, Value};

const EXAMPLES: &str = "Examples:
  corewheel watch /config/                     Current keys, then changes
  corewheel watch /config/ --from 42 -o json   Changes since revision 42, one JSON object per line

The watch resumes by itself after a restart or failover.";

/// Flags of `corewheel watch`.
#[derive(Args)]
#[command(disable_help_flag = true, after_help = EXAMPLES)]
pub struct WatchOptions {
    /// Prefix of the versioned keys; '' for all
    prefix: OsString,
    /// Skip the current keys and start at this revision; 0 starts at the next one
    #[arg(long, value_name = "REVISION", value_parser = clap::value_parser!(i64).range(0..))]
    from: Option<i64>,
    /// Output format
    #[arg(long, short, value_enum, default_value_t = Output::Text)]
    output: Output,
    #[command(flatten)]
    target: TargetOptions,
}

/// Runs until interrupted.
pub fn run(options: &WatchOptions) -> ExitCode {
    ended(watch(options))
}

fn watch(options: &WatchOptions) -> Result<u8, ToolError> {
    let (endpoint, login) = options.target.resolve()?;
    let mut link = FailoverLink::open(endpoint, login, WaitPolicy::short())?;
    let prefix = options.prefix.as_encoded_bytes();
    let mut from = match options.from {
        None => print_snapshot(&mut link, prefix, options.output)? + 1,
        Some(0) => integer(&link.call(&[b"KV.WATCH", prefix, b"PREFIX"])?, 1)?,
        Some(from) => from,
    };
    let block_ms = BLOCK_MAX.as_millis().to_string();
    loop {
        from = match link.call(&[
            b"KV.WATCH",
            prefix,
            b"PREFIX",
            b"FROM",
            from.to_string().as_bytes(),
            b"BLOCK",
            block_ms.as_bytes(),
        ]) {
            Ok(changes) => print_events(&changes, options.output)?,
            Err(error) => print_large_revision(&mut link, prefix, error, options.output)?,
        };
    }
}

/// Returns the next revision to ask for.
fn print_events(changes: &Value, output: Output) -> Result<i64, ToolError> {
    for event in reply::parts(element(changes, 2)?) {
        print(
            if bytes(event, 0)? == b"put" {
                "put"
            } else {
                "delete"
            },
            element(event, 1)?,
            output,
        )?;
    }
    integer(changes, 1)
}

/// If `error` reports a revision that is too large for one reply, prints it in pages and returns
/// the next one.
fn print_large_revision(
    link: &mut FailoverLink,
    prefix: &[u8],
    error: ToolError,
    output: Output,
) -> Result<i64, ToolError> {
    let ToolError::Refused(text) = &error else {
        return Err(error);
    };
    let ServerError::RevisionTooLarge { next } = ServerError::parse(text) else {
        return Err(error);
    };
    let Ok(next) = i64::try_from(next) else {
        return Err(error);
    };
    let mut cursor = Vec::new();
    loop {
        let page = link.call(&[
            b"KV.WATCH",
            prefix,
            b"PREFIX",
            b"FROM",
            (next - 1).to_string().as_bytes(),
            b"AFTER",
            &cursor,
        ])?;
        print_events(&page, output)?;
        let Value::Bulk(last) = element(&page, 3)? else {
            return Ok(next);
        };
        cursor.clone_from(last);
    }
}

/// Prints the current keys and returns their revision.
fn print_snapshot(
    link: &mut FailoverLink,
    prefix: &[u8],
    output: Output,
) -> Result<i64, ToolError> {
    let end = prefix
        .iter()
        .rposition(|byte| *byte != u8::MAX)
        .map_or(vec![0], |last| {
            [&prefix[..last], &[prefix[last] + 1]].concat()
        });
    let mut page = link.call(&[b"KV.RANGE", prefix, b"PREFIX"])?;
    let revision = integer(&page, 0)?;
    loop {
        reply::parts(element(&page, 3)?)
            .iter()
            .try_for_each(|entry| print("current", entry, output))?;
        let Value::Bulk(cursor) = element(&page, 4)? else {
            return Ok(revision);
        };
        page = link.call(&[
            b"KV.RANGE",
            cursor,
            b"TO",
            &end,
            b"REV",
            revision.to_string().as_bytes(),
        ])?;
    }
}

fn print(kind: &str, entry: &Value, output: Output) -> Result<(), ToolError> {
    let key = bytes(entry, 0)?;
    let value = (kind != "delete").then_some(bytes(entry, 1)?);
    let revision = integer(entry, 3)?;
    let line = match output {
        Output::Text => {
            let quoted = |data: &[u8]| {
                str::from_utf8(data).map_or_else(
                    |_| format!(" \"{}\"", data.escape_ascii()),
                    |text| format!(" {text:?}"),
                )
            };
            format!(
                "{revision} {kind}{}{}",
                quoted(key),
                value.map(quoted).unwrap_or_default()
            )
        }
        Output::Json => {
            let datum = |data: &[u8]| {
                str::from_utf8(data).map_or_else(
                    |_| json!({"base64": BASE64_STANDARD.encode(data)}),
                    Into::into,
                )
            };
            json!({
                "revision": revision,
                "type": kind,
                "key": datum(key),
                "value": value.map(datum)
            })
            .to_string()
        }
    };
    writeln!(io::stdout(), "{line}").map_err(ToolError::step("cannot write to standard output"))
}
