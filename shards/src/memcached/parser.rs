//! The framing state of one connection.

use super::{Action, Frame, KEY_BYTES_MAX, Row, Then, binary, span_of, text};
use crate::simd;
use wire::Span;

/// What a connection may send.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    pub value_bytes_max: usize,
    /// If not, only a login is accepted.
    pub is_authenticated: bool,
}

/// The first byte of a connection decides it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Protocol {
    /// The text protocol, which includes the meta commands.
    Text,
    Binary,
}

/// Splits a connection's input into requests.
///
/// A request that must wait is parsed again later. So parsing changes no state that matters to
/// that, and the caller passes the [`Then`] of an action to [`Parser::follow`] once it has run.
#[derive(Debug, Default)]
pub struct Parser {
    protocol: Option<Protocol>,
    /// See [`Then::Discard`].
    discarded_bytes: usize,
    /// See [`Then::Distrust`].
    distrusted_bytes: usize,
    /// The length of the input's first line, while that has no end.
    searched_bytes: usize,
}

impl Parser {
    /// Call at the start of the input. Returns how much of it to drop for good.
    pub fn skip(&mut self, input: &[u8]) -> usize {
        let skipped_bytes = self.discarded_bytes.min(input.len());
        self.discarded_bytes -= skipped_bytes;
        skipped_bytes
    }

    /// Applies what an action has found out about the following input.
    pub fn follow(&mut self, then: Then) {
        match then {
            Then::Continue | Then::Close => {}
            Then::Discard(bytes) => self.discarded_bytes = bytes,
            Then::Distrust(bytes) => self.distrusted_bytes = bytes,
        }
    }

    /// Whether it is between two requests of the text protocol, so that [`Parser::parse_get`] may
    /// be used.
    #[inline]
    pub fn expects_line(&self) -> bool {
        self.protocol == Some(Protocol::Text)
            && self.distrusted_bytes == 0
            && self.searched_bytes == 0
    }

    /// Call if a [`Frame::Incomplete`] request may not be the next one that is parsed.
    pub fn forget_progress(&mut self) {
        self.searched_bytes = 0;
    }

    /// Whether a new parser could take its place.
    pub fn is_idle(&self) -> bool {
        self.discarded_bytes == 0 && self.distrusted_bytes == 0
    }

    /// Parses a `get` in its usual form, like [`Parser::parse`], and returns its length. Appends
    /// nothing to `spans` and returns `None` for anything else.
    #[inline(always)]
    pub fn parse_get(input: &[u8], spans: &mut Vec<Span>) -> Option<usize> {
        const WORD: Span = Span { start: 0, len: 3 };
        let mut rest = input.strip_prefix(b"get ")?;
        let from = spans.len();
        spans.push(WORD);
        loop {
            let len = simd::word_len(rest);
            if !(1..=KEY_BYTES_MAX).contains(&len) {
                break;
            }
            let start = input.len() - rest.len();
            spans.push(Span {
                start: start as u32,
                len: len as u32,
            });
            match rest.get(len..) {
                Some([b'\r', b'\n', ..]) => return Some(start + len + 2),
                Some([b' ', later @ ..]) if start < text::GET_LINE_BYTES_MAX => rest = later,
                _ => break,
            }
        }
        spans.truncate(from);
        None
    }

    /// Like [`Parser::parse_get`], for a complete `set` with [usual](text::UsualStorage)
    /// parameters.
    #[inline]
    pub fn parse_set(input: &[u8], limits: Limits, spans: &mut Vec<Span>) -> Option<usize> {
        let after_word = input.strip_prefix(b"set ")?;
        let (key, after_key) = after_word.split_at_checked(simd::word_len(after_word))?;
        if !(1..=KEY_BYTES_MAX).contains(&key.len()) {
            return None;
        }
        let from_parameters = after_key.strip_prefix(b" ")?;
        let (storage, after_parameters) = text::UsualStorage::take(from_parameters)?;
        if storage.value_bytes > limits.value_bytes_max {
            return None;
        }
        let parameters = &from_parameters[..from_parameters.len() - after_parameters.len()];
        let from_value = after_parameters.strip_prefix(b"\r\n")?;
        let (value, after_value) = from_value.split_at_checked(storage.value_bytes)?;
        let rest = after_value.strip_prefix(b"\r\n")?;
        let parts = [&input[.."set".len()], key, parameters, value];
        spans.extend(parts.map(|part| span_of(input, part)));
        Some(input.len() - rest.len())
    }

    /// Parses the request at the start of `input`, which must not be empty. Only a
    /// [`Frame::Request`] appends to `spans`.
    pub fn parse(&mut self, input: &[u8], limits: Limits, spans: &mut Vec<Span>) -> Frame {
        let protocol = *self.protocol.get_or_insert(match input[0] {
            binary::REQUEST_MAGIC => Protocol::Binary,
            _ => Protocol::Text,
        });
        let from = spans.len();
        let frame = match protocol {
            Protocol::Binary => binary::parse(input, limits, spans),
            Protocol::Text => self.parse_text(input, limits, spans),
        };
        match frame {
            Frame::Request { row, .. } => {
                debug_assert!(limits.is_authenticated);
                debug_assert!(row != Row::Get || spans.len() == from + 2);
            }
            _ => spans.truncate(from),
        }
        frame
    }

    fn parse_text(&mut self, input: &[u8], limits: Limits, spans: &mut Vec<Span>) -> Frame {
        let searched_bytes = std::mem::take(&mut self.searched_bytes).min(input.len());
        let newline = memchr::memchr(b'\n', &input[searched_bytes..]);
        let line_bytes = newline.map_or(input.len(), |at| searched_bytes + at) + 1;
        if let Some(action) = text::check_length(input, line_bytes, limits) {
            let bytes = input.len();
            return Frame::Action { bytes, action };
        }
        if newline.is_none() {
            self.searched_bytes = input.len();
            return Frame::Incomplete {
                bytes_min: line_bytes,
            };
        }
        // A value ends with a line ending. So a line that reaches beyond it is no part of one.
        if let Some(left_bytes) = self.distrusted_bytes.checked_sub(line_bytes) {
            let action = Action::Refuse {
                reply: text::UNKNOWN.to_vec(),
                then: Then::Distrust(left_bytes),
            };
            let bytes = line_bytes;
            return Frame::Action { bytes, action };
        }
        self.distrusted_bytes = 0;
        text::parse(input, line_bytes, limits, spans)
    }
}
