//! A workaround for etcd 3.4 clients, whose plaintext maintenance calls send the URL
//! `http://HOST:PORT` as the HTTP/2 `:authority`.
//!
//! The HTTP/2 library rejects that before any handler runs. Such a call is the first on its
//! connection, so the scheme is overwritten in the first HEADERS frame, if that arrives in one
//! read. The replacement has the same encoded and decoded length, which keeps the frame and the
//! HPACK table consistent.

use crate::listener::{Client, Handler, Transport};
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
const FRAME_HEADER_BYTES: usize = 9;
const HEADERS: u8 = 1;

/// The HPACK prefix of a new `:authority` value.
const AUTHORITY: u8 = 0x41;

/// The first 40 bits of the Huffman codes of `http://` and `httpx--`. Their last bit is the same.
const SCHEME: [u8; 5] = [0x9d, 0x29, 0xae, 0xe3, 0x0c];
const REPLACEMENT: [u8; 5] = [0x9d, 0x29, 0xaf, 0xca, 0xcb];

/// Applies the workaround to the connections of `handler`.
pub(crate) fn accept_url_authority(handler: Handler) -> Handler {
    Arc::new(move |client| {
        handler(Client {
            stream: Box::new(Patched {
                stream: client.stream,
                state: State::Preface,
            }),
            ..client
        })
    })
}

/// What the next read starts with.
#[derive(Clone, Copy)]
enum State {
    Preface,
    Frame,
    Done,
}

/// Patches the bytes of one read, and returns the state for the next. Gives up at a partial frame.
fn patch(state: State, input: &mut [u8]) -> Option<State> {
    let mut frames = match state {
        State::Preface if input.starts_with(PREFACE) => &mut input[PREFACE.len()..],
        State::Frame => input,
        _ => return None,
    };
    while !frames.is_empty() {
        let (&mut [a, b, c, kind, ..], rest) =
            frames.split_first_chunk_mut::<FRAME_HEADER_BYTES>()?;
        let (payload, rest) =
            rest.split_at_mut_checked(u32::from_be_bytes([0, a, b, c]) as usize)?;
        if kind == HEADERS {
            let field = payload
                .windows(2 + SCHEME.len())
                .position(|field| field[0] == AUTHORITY && field[2..] == SCHEME)?;
            payload[field + 2..][..SCHEME.len()].copy_from_slice(&REPLACEMENT);
            return None;
        }
        frames = rest;
    }
    Some(State::Frame)
}

struct Patched {
    stream: Box<dyn Transport>,
    state: State,
}

impl AsyncRead for Patched {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let start = buffer.filled().len();
        ready!(Pin::new(&mut self.stream).poll_read(context, buffer))?;
        self.state = patch(self.state, &mut buffer.filled_mut()[start..]).unwrap_or(State::Done);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Patched {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_first_headers_frame_changes_however_the_input_is_split() {
        let frame = |kind, value: [u8; 5]| {
            [&[0, 0, 7, kind, 0, 0, 0, 0, 1, AUTHORITY, 0x85][..], &value].concat()
        };
        let input = |first| {
            [
                PREFACE,
                &frame(0, SCHEME),
                &frame(HEADERS, first),
                &frame(0, SCHEME),
                &frame(HEADERS, SCHEME),
            ]
            .concat()
        };
        for split in 1..input(SCHEME).len() {
            let mut bytes = input(SCHEME);
            let (first, second) = bytes.split_at_mut(split);
            patch(patch(State::Preface, first).unwrap_or(State::Done), second);
            assert_eq!(
                bytes,
                input(if matches!(split, 24 | 40 | 56..) {
                    REPLACEMENT
                } else {
                    SCHEME
                }),
                "split at {split}"
            );
        }
    }
}
