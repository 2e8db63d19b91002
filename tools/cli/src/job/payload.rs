//! Reads job payloads and results, and prints the replies to `JOB.*` commands.

use crate::ToolError;
use crate::cli::json;
use crate::machine::print_json;
use std::io::{self, Read};
use wire::Value;

/// The server's limit for payloads and results.
const PAYLOAD_BYTES_MAX: usize = 1024 * 1024;

/// Prints a number or a map, which RESP2 sends as an array.
pub(super) fn print(reply: &Value) -> Result<(), ToolError> {
    let line = if let Value::Array(fields) = reply {
        json::show(&Value::Map(fields.clone()))
    } else {
        json::show(reply)
    };
    print_json(line.trim_end())
}

/// The argument itself, or standard input for `-`.
pub(super) fn read_payload(arg: &str) -> Result<Vec<u8>, ToolError> {
    if arg == "-" {
        read_limited(io::stdin()).map_err(ToolError::step("cannot read the payload"))
    } else {
        Ok(arg.into())
    }
}

pub(super) fn read_limited(source: impl Read) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    if source
        .take(PAYLOAD_BYTES_MAX as u64 + 1)
        .read_to_end(&mut bytes)?
        > PAYLOAD_BYTES_MAX
    {
        return Err(io::Error::other(format!(
            "it exceeds {PAYLOAD_BYTES_MAX} bytes"
        )));
    }
    Ok(bytes)
}
