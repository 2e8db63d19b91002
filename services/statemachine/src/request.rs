//! Parses a command's arguments into named fields.

use crate::json;
use crate::limits::{CONTEXT_BYTES_MAX, FIELDS_MAX, NAME_BYTES_MAX, PAYLOAD_BYTES_MAX};
use std::fmt::Display;
use std::str::FromStr;
use store::limits::SCAN_KEYS_MAX;
use store::{Args, Error, Result};

/// Options without a value.
pub(crate) const FLAGS: &[&str] = &["LENIENT", "NOCTX", "REPLACE"];
/// Fields that are not subject to the rules for names.
const DOCUMENTS: &[&str] = &["CTX", "DEFINITION", "PAYLOAD"];
const MESSAGE_CHARS_MAX: usize = 2000;

/// An error about the client's input, which `cause` may quote.
pub(crate) fn bad_request(cause: impl Display) -> Error {
    let line: String = cause
        .to_string()
        .chars()
        .take(MESSAGE_CHARS_MAX)
        .map(|c| if c.is_control() { ' ' } else { c })
        .collect();
    Error::new("BAD_REQUEST", line)
}

/// Names exclude control characters, so a zero byte can separate them in keys.
pub(crate) fn check_name(name: &str) -> Result<(), String> {
    let is_valid = (1..=NAME_BYTES_MAX).contains(&name.len()) && !name.contains(char::is_control);
    if is_valid {
        Ok(())
    } else {
        Err(format!(
            "must have 1 to {NAME_BYTES_MAX} bytes and no control characters"
        ))
    }
}

pub(crate) struct Request<'a>(Vec<(&'static str, &'a str)>);

impl<'a> Request<'a> {
    pub(crate) fn parse(
        args: &mut Args<'a>,
        positional: &[&'static str],
        options: &[&'static str],
    ) -> Result<Request<'a>> {
        Request::parse_with_lists(args, positional, options, &[])
    }

    /// `lists` are options that may be repeated.
    pub(crate) fn parse_with_lists(
        args: &mut Args<'a>,
        positional: &[&'static str],
        options: &[&'static str],
        lists: &[&'static str],
    ) -> Result<Request<'a>> {
        let mut request = Request(Vec::new());
        let mut positional = positional.iter().copied();
        while let Some(field) = positional
            .next()
            .or_else(|| args.one_of(options))
            .or_else(|| args.one_of(lists))
        {
            let value = if FLAGS.contains(&field) {
                field
            } else {
                args.text(field)
                    .map_err(|error| bad_request(error.message))?
            };
            if !DOCUMENTS.contains(&field) {
                check_name(value).map_err(|rule| bad_request(format!("{field} {rule}")))?;
            }
            if request.has(field) && !lists.contains(&field) {
                return Err(bad_request(format!("{field} is given twice")));
            }
            if request.0.len() == FIELDS_MAX {
                return Err(bad_request(format!(
                    "a request has at most {FIELDS_MAX} options"
                )));
            }
            request.0.push((field, value));
        }
        args.finish()
            .map(|()| request)
            .map_err(|error| bad_request(error.message))
    }

    pub(crate) fn all(&self, field: &str) -> impl Iterator<Item = &'a str> {
        self.0
            .iter()
            .filter(move |(name, _)| *name == field)
            .map(|(_, value)| *value)
    }

    pub(crate) fn get(&self, field: &str) -> Option<&'a str> {
        self.all(field).next()
    }

    pub(crate) fn has(&self, field: &str) -> bool {
        self.get(field).is_some()
    }

    /// The field's value, or an empty string.
    pub(crate) fn text(&self, field: &str) -> &'a str {
        self.get(field).unwrap_or_default()
    }

    /// `T` is an unsigned integer type.
    pub(crate) fn number<T: FromStr>(&self, field: &str) -> Result<Option<T>> {
        let invalid = |text| {
            bad_request(format!(
                "{field} must be an unsigned {}-bit integer, not '{text}'",
                8 * size_of::<T>()
            ))
        };
        self.get(field)
            .map(|text| text.parse().map_err(|_| invalid(text)))
            .transpose()
    }

    pub(crate) fn limit(&self, default: usize) -> Result<usize> {
        Ok(self.number("LIMIT")?.unwrap_or(default).min(SCAN_KEYS_MAX))
    }

    pub(crate) fn context(&self) -> Result<String> {
        json::normalize(
            self.get("CTX").unwrap_or("{}"),
            "context",
            CONTEXT_BYTES_MAX,
        )
    }

    pub(crate) fn payload(&self) -> Result<String> {
        json::normalize(
            self.get("PAYLOAD").unwrap_or("null"),
            "payload",
            PAYLOAD_BYTES_MAX,
        )
    }

    /// A persisted hash that ignores the order of options and of JSON members.
    pub(crate) fn fingerprint(&self) -> u64 {
        self.0.iter().fold(0, |hash, (field, value)| {
            let text = if DOCUMENTS.contains(field) {
                format!("{field} {}", json::parse(value))
            } else {
                format!("{field} {value}")
            };
            if text == "PAYLOAD null" {
                hash
            } else {
                hash ^ seahash::hash(text.as_bytes())
            }
        })
    }
}
