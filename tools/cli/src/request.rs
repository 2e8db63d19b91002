//! Builds a command argument by argument.

use crate::ToolError;
use crate::coordination::failover::FailoverLink;
use wire::Value;

/// A command name and its arguments.
#[derive(Clone)]
pub(crate) struct Request(Vec<Vec<u8>>);

impl Request {
    pub(crate) fn new(args: &[&str]) -> Request {
        Request(args.iter().map(|arg| arg.as_bytes().to_vec()).collect())
    }

    pub(crate) fn arg(mut self, arg: impl AsRef<[u8]>) -> Request {
        self.0.push(arg.as_ref().to_vec());
        self
    }

    pub(crate) fn option(self, keyword: &str, value: Option<impl ToString>) -> Request {
        match value {
            Some(value) => self.arg(keyword).arg(value.to_string()),
            None => self,
        }
    }

    /// Runs a command that is safe to repeat.
    pub(crate) fn call(&self, link: &mut FailoverLink) -> Result<Value, ToolError> {
        link.call(&self.args())
    }

    pub(crate) fn call_once(&self, link: &mut FailoverLink) -> Result<Value, ToolError> {
        link.call_once(&self.args())
    }

    pub(crate) fn args(&self) -> Vec<&[u8]> {
        self.0.iter().map(Vec::as_slice).collect()
    }
}
