//! A cursor over a command's arguments.

use crate::{Error, Result};
use wire::ServerError;

/// The arguments that have not been read yet. Each `what` names the argument in error messages.
#[derive(Clone, Copy, Debug)]
pub struct Args<'a>(&'a [&'a [u8]]);

impl<'a> Args<'a> {
    /// A cursor over `args`, which exclude the command name.
    pub fn new(args: &'a [&'a [u8]]) -> Args<'a> {
        Args(args)
    }

    /// Whether every argument has been read.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Reads the next argument if it is `keyword`, in any case.
    pub fn keyword(&mut self, keyword: &str) -> bool {
        let matches = self
            .0
            .first()
            .is_some_and(|arg| arg.eq_ignore_ascii_case(keyword.as_bytes()));
        self.0 = &self.0[usize::from(matches)..];
        matches
    }

    /// Reads the next argument if it is one of `keywords`.
    pub fn one_of(&mut self, keywords: &[&'static str]) -> Option<&'static str> {
        keywords
            .iter()
            .copied()
            .find(|keyword| self.keyword(keyword))
    }

    /// Reads any argument.
    pub fn bytes(&mut self, what: &str) -> Result<&'a [u8]> {
        self.0
            .split_off_first()
            .copied()
            .ok_or_else(|| Error::syntax(format!("missing {what}")))
    }

    /// Reads UTF-8 text.
    pub fn text(&mut self, what: &str) -> Result<&'a str> {
        str::from_utf8(self.bytes(what)?)
            .map_err(|_| Error::syntax(format!("{what} is not valid UTF-8")))
    }

    /// Reads a signed integer.
    pub fn integer(&mut self, what: &str) -> Result<i64> {
        self.text(what)?
            .parse()
            .map_err(|_| Error::syntax(format!("{what} is not an integer or out of range")))
    }

    /// Reads an integer from 0 to `i64::MAX`.
    pub fn unsigned(&mut self, what: &str) -> Result<u64> {
        self.integer(what)?
            .try_into()
            .map_err(|_| Error::syntax(format!("{what} is negative")))
    }

    /// Fails if an argument is left.
    pub fn finish(&self) -> Result<()> {
        match self.0.first() {
            Some(arg) => {
                let argument = &arg[..arg.len().min(64)].escape_ascii().to_string();
                Err(Error::syntax(
                    ServerError::UnexpectedArgument { argument }.message(),
                ))
            }
            None => Ok(()),
        }
    }
}
