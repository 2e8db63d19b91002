//! What a request asks for, whichever protocol it came in.

use super::binary::{self, Header};
use super::{meta, text};
use wire::Args;

/// A larger expiry time is a Unix time instead of a number of seconds.
const RELATIVE_SECONDS_MAX: i64 = 30 * 24 * 3600;

/// The protocol of a request, and what its reply repeats.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Style<'a> {
    Text,
    /// The command's flags.
    Meta(&'a [u8]),
    /// The meta command `me`.
    Debug,
    Binary(Header),
}

/// What a storage command does with an existing item.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mode {
    Set,
    Add,
    Replace,
    Append,
    Prepend,
}

/// The decoded parameters of a request. Expiry times are as the client sent them; see
/// [`Options::expiry_ms`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Options<'a> {
    pub(super) style: Style<'a>,
    /// The usual reply is left out.
    pub(super) is_quiet: bool,
    /// The key was in Base64.
    pub(super) has_encoded_key: bool,
    pub(super) wants_value: bool,
    /// The declared length of a value in the text protocol.
    pub(super) value_bytes: usize,
    pub(crate) mode: Mode,
    /// The client's own flags for the item.
    pub(crate) flags: u32,
    pub(crate) expiry: Option<i64>,
    /// The CAS token that the item must have.
    pub(crate) token: Option<u64>,
    /// A missing item is created with this expiry time.
    pub(crate) creation_expiry: Option<i64>,
    /// An item that expires before this time is due to be filled again.
    pub(crate) recache_expiry: Option<i64>,
    pub(crate) delta: u64,
    pub(crate) decrements: bool,
    /// The value of a counter that is created.
    pub(crate) initial: u64,
    /// The item becomes stale instead of being deleted or kept.
    pub(crate) invalidates: bool,
    pub(crate) wants_token: bool,
    pub(crate) wants_idle_time: bool,
    /// A read does not count as a use.
    pub(crate) leaves_unused: bool,
    /// The client could not fill the key.
    pub(crate) is_read_only: bool,
}

impl<'a> Options<'a> {
    #[inline]
    pub(super) fn new(style: Style<'a>) -> Options<'a> {
        Options {
            style,
            is_quiet: false,
            has_encoded_key: false,
            wants_value: false,
            value_bytes: 0,
            mode: Mode::Set,
            flags: 0,
            expiry: None,
            token: None,
            creation_expiry: None,
            recache_expiry: None,
            delta: 1,
            decrements: false,
            initial: 0,
            invalidates: false,
            wants_token: false,
            wants_idle_time: false,
            leaves_unused: false,
            is_read_only: false,
        }
    }

    /// Decodes the arguments of a [`Row`](super::Row). `None` if a parser has not made them, as
    /// when a RESP client names the row.
    #[inline]
    pub(crate) fn of(args: Args<'a>) -> Option<Options<'a>> {
        let retrieval = |wants_token, expiry| Options {
            wants_value: true,
            wants_token,
            expiry,
            ..Options::new(Style::Text)
        };
        let parameters = || args.iter_from(2).next();
        let word = args.get(0);
        if word == b"set"
            && let Some((storage, [])) = text::UsualStorage::take(parameters()?)
        {
            return Some(storage.options());
        }
        match word {
            b"get" => Some(retrieval(false, None)),
            b"gets" => Some(retrieval(true, None)),
            b"gat" => Some(retrieval(false, text::signed(args.get(1)))),
            b"gats" => Some(retrieval(true, text::signed(args.get(1)))),
            head @ [binary::REQUEST_MAGIC, ..] => binary::options(Header::of(head)?, parameters()?),
            [b'm', command] => meta::options(*command, parameters()?).ok(),
            word => text::options(word, parameters()?).ok(),
        }
    }

    /// Whether a reply can tell its client to fill the key.
    pub(crate) fn may_win(&self) -> bool {
        matches!(self.style, Style::Meta(_)) && !self.is_read_only
    }

    /// An expiry time in Unix milliseconds. `None` for zero, which means never.
    #[inline]
    pub(crate) fn expiry_ms(expiry: i64, now: u64) -> Option<u64> {
        match expiry {
            0 => None,
            ..0 => Some(0),
            1..=RELATIVE_SECONDS_MAX => Some(now + expiry as u64 * 1000),
            _ => Some((expiry as u64).saturating_mul(1000)),
        }
    }

    /// The value of a counter, which may be padded with white space.
    pub(crate) fn counter(value: &[u8]) -> Option<u64> {
        let mut words = value.trim_ascii_start().split(u8::is_ascii_whitespace);
        text::unsigned(words.next()?)
    }
}
