//! Lets a `Parse` share its check of the catalog with the `Execute` that has arrived with it.
//!
//! Many drivers send `Parse`, `Bind`, `Describe` and `Execute` for every statement. The first three
//! are answered from the cached plan, and the replies are held back. If the definitions have
//! changed meanwhile, the connection withdraws the replies and handles the same messages again,
//! this time with a check.

use super::SHORT_MESSAGE_BYTES;
use crate::wire::Wire;
use sql_executor::Session;
use sql_types::Result;

/// A message's type and length.
const HEADER_BYTES: usize = 5;

#[derive(Default)]
pub(super) struct Rewind {
    phase: Phase,
    /// From `Parse` to `Execute`.
    messages: Vec<u8>,
    /// The output before them, and the input after them.
    unsent_bytes: usize,
    unread_bytes: usize,
}

#[derive(Default, PartialEq)]
enum Phase {
    #[default]
    Idle,
    Unchecked,
    /// The next `Parse` must check the catalog.
    Rewound,
}

impl Rewind {
    /// Calls `unchecked` if the statement of this `Parse` is about to be executed.
    pub(super) fn prepare<T>(
        &mut self,
        name: &str,
        parse: &[u8],
        wire: &Wire,
        unchecked: impl FnOnce() -> Option<T>,
    ) -> Option<T> {
        let is_second_time = std::mem::take(&mut self.phase) == Phase::Rewound;
        // With another encoding, the message is no longer as it was sent.
        if is_second_time || !name.is_empty() || wire.charset.is_some() {
            return None;
        }
        let input = wire.buffered();
        let following = &input[..execution_bytes(input)?];
        if parse.len() + following.len() > SHORT_MESSAGE_BYTES - HEADER_BYTES {
            return None;
        }
        let prepared = unchecked()?;
        let length = (size_of::<u32>() + parse.len()) as u32;
        self.messages.clear();
        for part in [b"P", &length.to_be_bytes()[..], parse, following] {
            self.messages.extend_from_slice(part);
        }
        self.unsent_bytes = wire.unsent_bytes();
        self.unread_bytes = input.len() - following.len();
        self.phase = Phase::Unchecked;
        Some(prepared)
    }

    /// Returns true if the connection must go on to the next message, without reporting an error or
    /// sending any output.
    pub(super) fn is_held_after(&mut self, kind: u8, result: &Result<()>, wire: &mut Wire) -> bool {
        if self.phase != Phase::Unchecked {
            return false;
        }
        let is_executed = kind == b'E';
        let must_rewind = match result {
            Err(error) if is_executed => Session::is_outdated_description(error),
            // A parameter may be valid for the type that it has now.
            Err(_) => true,
            Ok(()) => false,
        };
        if must_rewind {
            wire.rewind(self.unsent_bytes, &self.messages, self.unread_bytes);
            self.phase = Phase::Rewound;
        } else if is_executed {
            self.phase = Phase::Idle;
        }
        self.phase != Phase::Idle
    }
}

/// The size of the messages that bind, describe and execute the unnamed statement, if `input`
/// starts with them.
fn execution_bytes(input: &[u8]) -> Option<usize> {
    const UNNAMED_PORTAL_AND_STATEMENT: &[u8] = b"\0\0";
    const UNNAMED_PORTAL_TO_ITS_END: &[u8] = b"\0\0\0\0\0";
    let mut rest = input;
    let mut take = |kind: u8, start: &[u8]| {
        let (header, after) = rest.split_first_chunk::<HEADER_BYTES>()?;
        let length = u32::from_be_bytes(*header.last_chunk()?) as usize;
        let (body, after) = after.split_at_checked(length.checked_sub(size_of::<u32>())?)?;
        (header[0] == kind && body.starts_with(start)).then(|| rest = after)
    };
    take(b'B', UNNAMED_PORTAL_AND_STATEMENT)?;
    _ = take(b'D', b"");
    take(b'E', UNNAMED_PORTAL_TO_ITS_END)?;
    Some(input.len() - rest.len())
}
