//! Builds `JOB.*` commands and prints their replies.

use crate::ToolError;
use crate::cli::json;
use crate::coordination::failover::FailoverLink;
use crate::machine::print_json;
use shards::wire::Value;
use std::io::{self, Read};

/// The server's limit for payloads and results.
const PAYLOAD_BYTES_MAX: usize = 1024 * 1024;

#[derive(Clone)]
pub(super) struct Request(Vec<Vec<u8>>);

impl Request {
    pub(super) fn new(command: &str) -> Request {
        Request(vec![command.into()])
    }

    pub(super) fn arg(mut self, arg: impl AsRef<[u8]>) -> Request {
        self.0.push(arg.as_ref().to_vec());
        self
    }

    pub(super) fn option(self, keyword: &str, value: Option<impl ToString>) -> Request {
        match value {
            Some(value) => self.arg(keyword).arg(value.to_string()),
            None => self,
        }
    }

    /// Runs a command that is safe to repeat.
    pub(super) fn call(&self, link: &mut FailoverLink) -> Result<Value, ToolError> {
        link.call(&self.args())
    }

    pub(super) fn call_once(&self, link: &mut FailoverLink) -> Result<Value, ToolError> {
        link.call_once(&self.args())
    }

    fn args(&self) -> Vec<&[u8]> {
        self.0.iter().map(Vec::as_slice).collect()
    }
}

/// Prints a number or a map, which RESP2 sends as an array.
pub(super) fn print(reply: &Value) -> Result<(), ToolError> {
    let line = if let Value::Array(fields) = reply { json::show(&Value::Map(fields.clone())) } else { json::show(reply) };
    print_json(line.trim_end())
}

/// The argument itself, or standard input for `-`.
pub(super) fn read_payload(arg: &str) -> Result<Vec<u8>, ToolError> {
    if arg == "-" { read_limited(io::stdin()).map_err(ToolError::step("cannot read the payload")) } else { Ok(arg.into()) }
}

pub(super) fn read_limited(source: impl Read) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    if source.take(PAYLOAD_BYTES_MAX as u64 + 1).read_to_end(&mut bytes)? > PAYLOAD_BYTES_MAX {
        return Err(io::Error::other(format!("it exceeds {PAYLOAD_BYTES_MAX} bytes")));
    }
    Ok(bytes)
}
