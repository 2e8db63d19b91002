//! Formats replies and writes them to standard output or a pipe.

use super::{json, text};
use crate::ToolError;
use std::io::{self, Write};
use std::process::{Command, Stdio};
use wire::Value;

/// Output format for replies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum Format {
    /// Human-readable text
    Text,
    /// Unescaped bytes, one value per line
    Raw,
    /// Machine-readable JSON
    Json,
}

impl Format {
    fn show(self, value: &Value) -> Vec<u8> {
        match self {
            Format::Text => text::show(value).into_bytes(),
            Format::Json => json::show(value).into_bytes(),
            Format::Raw => {
                let mut bytes = Vec::new();
                put_raw(value, &mut bytes);
                bytes
            }
        }
    }
}

/// Writes a reply to standard output. Errors go to standard error, so that scripts do not mistake
/// them for data.
pub(super) fn print(value: &Value, format: Format) -> Result<(), ToolError> {
    if let Value::Error(_) = value {
        eprint!("{}", text::show(value));
        return Ok(());
    }
    let mut out = io::stdout().lock();
    out.write_all(&format.show(value))
        .and_then(|()| out.flush())
        .map_err(ToolError::step("cannot write to standard output"))
}

/// Pipes a reply to a shell command, in raw format unless JSON was selected.
pub(super) fn pipe(value: &Value, format: Format, command: &str) -> Result<(), ToolError> {
    if let Value::Error(_) = value {
        return print(value, format);
    }
    let format = if format == Format::Json {
        format
    } else {
        Format::Raw
    };
    let failed = || ToolError::step(format!("cannot run `{command}`"));
    let mut child = Command::new("sh")
        .args(["-c", command])
        .stdin(Stdio::piped())
        .spawn()
        .map_err(failed())?;
    let written = child
        .stdin
        .take()
        .expect("stdin is piped")
        .write_all(&format.show(value));
    child.wait().map_err(failed())?;
    match written {
        // The command stopped reading early, as `head` does.
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
        written => written.map_err(failed()),
    }
}

fn put_raw(value: &Value, out: &mut Vec<u8>) {
    match value {
        Value::Array(parts) | Value::Set(parts) | Value::Push(parts) | Value::Map(parts) => {
            parts.iter().for_each(|part| put_raw(part, out));
            return;
        }
        Value::Bulk(bytes) => out.extend_from_slice(bytes),
        Value::Verbatim(bytes) => out.extend_from_slice(bytes.get(4..).unwrap_or_default()),
        Value::Status(text) | Value::Error(text) | Value::Double(text) | Value::BigNumber(text) => {
            out.extend_from_slice(text.as_bytes())
        }
        Value::Integer(number) => out.extend_from_slice(number.to_string().as_bytes()),
        Value::Boolean(yes) => out.extend_from_slice(yes.to_string().as_bytes()),
        Value::NullBulk | Value::NullArray | Value::Null => {}
    }
    out.push(b'\n');
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn raw_format_prints_one_value_per_line() {
        let reply = Value::take(b"*3\r\n$2\r\n\xff\n\r\n%1\r\n+a\r\n:1\r\n_\r\n")
            .unwrap()
            .unwrap()
            .0;
        assert_eq!(Format::Raw.show(&reply), b"\xff\n\na\n1\n\n");
    }
}
