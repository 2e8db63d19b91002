//! JSON documents.
//!
//! A small document is one encoded value (`encoding`) in its record. A larger one is cut into
//! blocks (`tree`), so that a command reads and rewrites only the blocks on its path. [`Value`]
//! reads both forms in place. A write collects its edits in a `Plan`, which checks the limits, and
//! then applies all of them.
//!
//! No reply or limit depends on the form or on the block boundaries, because those differ between
//! replicas and after a restart.

mod cbor;
mod edit;
mod encoding;
mod merge;
mod name_index;
mod number;
mod parse;
mod path;
mod print;
mod storage;
#[cfg(test)]
mod tests;
mod tree;
mod trial;
mod view;

pub(crate) use edit::Plan;
pub(crate) use number::{Number, Operation};
pub use parse::Document;
pub use path::{Budget, Path};
pub(crate) use path::{Rules, find_simple};
pub(crate) use print::{Format, Printer};
pub use storage::JsonView;
pub(crate) use storage::{JsonType, overwrite, rewrite, root_of};
pub(crate) use trial::Trial;
pub use view::{Kind, Value};

use std::borrow::Cow;

/// The maximum size of a document, as `encoding::size` counts it.
pub(crate) const SIZE_MAX: usize = if cfg!(test) { 1 << 20 } else { 64 << 20 };
/// The maximum nesting of arrays and objects.
const DEPTH_MAX: usize = 128;

/// Why a document, a path or a change was refused. It displays as the text of an error reply,
/// starting with the error code.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Error(Cow<'static, str>);

impl Error {
    const TOO_LARGE: Error = Error::new("ERR the JSON document would be larger than 64 MiB");
    const TOO_DEEP: Error =
        Error::new("ERR the JSON document would be nested more than 128 levels deep");

    pub(crate) const fn new(text: &'static str) -> Error {
        Error(Cow::Borrowed(text))
    }
}

impl From<String> for Error {
    fn from(text: String) -> Error {
        Error(text.into())
    }
}

impl std::fmt::Display for Error {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for Error {}
