//! A client's command, split so that options can be replaced. The stores validate whatever the
//! coordinator does not take.

use super::Result;
use crate::machines::{Command, bad_request};

/// Every store gets a copy of the request. A valid one is smaller than this.
const BYTES_MAX: usize = 1024 * 1024 + 64 * 1024;
/// What an argument counts beside its bytes.
const ARGUMENT_BYTES: usize = 32;
/// The most items in a page.
pub(super) const ITEMS_MAX: usize = 10_000;
/// A page ends with the item that reaches this size.
pub(super) const PAGE_BYTES: usize = 1024 * 1024;

#[derive(Clone)]
pub(super) struct Request {
    /// The command's name and its positional arguments.
    pub(super) head: Command,
    /// Each is a keyword and its value, if it has one.
    options: Vec<Command>,
}

impl Request {
    pub(super) fn parse<'a>(args: impl Iterator<Item = &'a [u8]>) -> Result<Request> {
        let mut bytes = 0;
        let copy = |arg: &[u8]| {
            bytes += arg.len() + ARGUMENT_BYTES;
            if bytes > BYTES_MAX {
                return Err(bad_request(format!(
                    "the request exceeds {BYTES_MAX} bytes"
                )));
            }
            String::from_utf8(arg.to_vec())
                .map_err(|_| bad_request("an argument is not valid UTF-8"))
        };
        let mut args = args.map(copy).collect::<Result<Command>>()?.into_iter();
        let name = args.next().unwrap_or_default().to_ascii_uppercase();
        let positional = match name.as_str() {
            "SM.DEFINE" => 3,
            "SM.COMPACT" | "SM.COUNTS" | "SM.CREATE" => 1,
            _ => 0,
        };
        let mut request = Request {
            head: [name]
                .into_iter()
                .chain(args.by_ref().take(positional))
                .collect(),
            options: Vec::new(),
        };
        while let Some(keyword) = args.next() {
            let is_flag = ["LENIENT", "NOCTX"]
                .iter()
                .any(|flag| keyword.eq_ignore_ascii_case(flag));
            request.options.push(
                [keyword]
                    .into_iter()
                    .chain(args.by_ref().take((!is_flag).into()))
                    .collect(),
            );
        }
        Ok(request)
    }

    pub(super) fn name(&self) -> &str {
        &self.head[0]
    }

    /// Removes an option and returns its value.
    pub(super) fn take(&mut self, keyword: &str) -> Result<Option<String>> {
        match &self
            .options
            .extract_if(.., |option| option[0].eq_ignore_ascii_case(keyword))
            .flatten()
            .collect::<Command>()[..]
        {
            [] => Ok(None),
            [_, value] => Ok(Some(value.clone())),
            _ => Err(bad_request(format!("{keyword} takes one value"))),
        }
    }

    pub(super) fn take_number(&mut self, keyword: &str) -> Result<Option<usize>> {
        self.take(keyword)?
            .map(|text| {
                text.parse()
                    .map_err(|_| bad_request(format!("{keyword} must be an unsigned integer")))
            })
            .transpose()
    }

    /// Adds an option unless it is `None`. It goes first, so that a malformed one cannot take it as
    /// its value.
    pub(super) fn with(&self, keyword: &str, value: Option<impl ToString>) -> Request {
        let added = value.map(|value| vec![keyword.to_owned(), value.to_string()]);
        Request {
            head: self.head.clone(),
            options: added
                .into_iter()
                .chain(self.options.iter().cloned())
                .collect(),
        }
    }

    /// The command for one store.
    pub(super) fn to(&self, store: impl ToString) -> Command {
        let Request { head, options } = self.with("STORE", Some(store));
        head.into_iter()
            .chain(options.into_iter().flatten())
            .collect()
    }
}
