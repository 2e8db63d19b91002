//! Compression of frames between regions.
//!
//! A node with a region offers it in the handshake, after its feature levels. If both nodes offer
//! different regions, every later frame's body ends with a byte that names its encoding. Frames are
//! independent, so a connection holds no compressor.

use super::{Frame, Layer, Stack, Transfer};
use crate::peer::PeerError;
use std::cell::RefCell;
use std::rc::Rc;
use zstd::bulk::{Compressor, Decompressor};

/// No rkyv message starts with the first byte.
const MAGIC: &[u8] = b"\xfeCWZSTD";
const PLAIN: u8 = 0;
const ZSTD: u8 = 1;
const LEVEL: i32 = 1;
const BODY_BYTES_MIN: usize = 256;
/// Compressing more would delay heartbeats. Log entries, snapshots and moved partitions are sent in
/// smaller frames.
const BODY_BYTES_MAX: usize = 4 << 20;

thread_local! {
    static COMPRESSOR: RefCell<Compressor<'static>> =
        RefCell::new(Compressor::new(LEVEL).expect("the level is valid"));
    static DECOMPRESSOR: RefCell<Decompressor<'static>> = RefCell::default();
}

pub(in crate::peer) fn offer(region: Option<&str>) -> Vec<u8> {
    region
        .map(|name| [MAGIC, &[name.len() as u8], name.as_bytes()].concat())
        .unwrap_or_default()
}

/// What follows the offer in `received`, or all of it if there is none.
pub(in crate::peer) fn after_offer(received: &[u8]) -> &[u8] {
    match received.strip_prefix(MAGIC) {
        Some([length, rest @ ..]) => rest.get(usize::from(*length)..).unwrap_or_default(),
        _ => received,
    }
}

/// Whether `received` starts with the offer of a node in another region. Both nodes get the same
/// result.
pub(in crate::peer) fn is_agreed(region: Option<&str>, received: &[u8]) -> bool {
    region.is_some() && received.starts_with(MAGIC) && !received.starts_with(&offer(region))
}

struct Compression(Stack);

pub(in crate::peer) fn over(below: Stack) -> Stack {
    Rc::new(Compression(below))
}

impl Layer for Compression {
    fn send<'a>(&'a self, frame: Frame<'a>) -> Transfer<'a, ()> {
        let may_compress = !frame.has_credentials;
        self.0
            .send(Frame::of(encode(frame.into_bytes(), may_compress)))
    }

    fn receive(&self, bytes_max: usize) -> Transfer<'_, Vec<u8>> {
        Box::pin(async move { decode(self.0.receive(bytes_max).await?) })
    }
}

fn encode(mut body: Vec<u8>, may_compress: bool) -> Vec<u8> {
    if may_compress
        && (BODY_BYTES_MIN..=BODY_BYTES_MAX).contains(&body.len())
        && let Ok(mut compressed) = COMPRESSOR.with_borrow_mut(|zstd| zstd.compress(&body))
        && compressed.len() < body.len()
    {
        compressed.push(ZSTD);
        return compressed;
    }
    body.push(PLAIN);
    body
}

fn decode(mut body: Vec<u8>) -> Result<Vec<u8>, PeerError> {
    let decompress = |body: &[u8]| {
        let length = zstd::zstd_safe::get_frame_content_size(body)
            .ok()?
            .filter(|length| *length <= BODY_BYTES_MAX as u64)?;
        DECOMPRESSOR
            .with_borrow_mut(|zstd| zstd.decompress(body, length as usize))
            .ok()
    };
    match body.pop() {
        Some(PLAIN) => Ok(body),
        Some(ZSTD) => decompress(&body).ok_or(PeerError::Malformed(
            "its compressed body is invalid or exceeds the limit",
        )),
        _ => Err(PeerError::Malformed("unknown encoding")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_different_regions_agree() {
        for (a, b, expected) in [
            (Some("eu"), Some("eu2"), true),
            (Some("eu"), Some("eu"), false),
            (Some("eu"), None, false),
            (None, None, false),
        ] {
            let sent = |region| [offer(region), b"2 more bytes".to_vec()].concat();
            assert_eq!(
                [is_agreed(a, &sent(b)), is_agreed(b, &sent(a))],
                [expected; 2]
            );
        }
    }

    #[test]
    fn bodies_round_trip_and_shrink_where_allowed() {
        for (length, may_compress, shrinks) in [
            (0, true, false),
            (999, false, false),
            (BODY_BYTES_MAX, true, true),
            (BODY_BYTES_MAX + 1, true, false),
        ] {
            let frame = encode(vec![7; length], may_compress);
            assert_eq!(frame.len() < length, shrinks);
            assert!(decode(frame) == Ok(vec![7; length]));
        }
    }

    #[test]
    fn invalid_and_oversized_bodies_are_refused() {
        let of = |length| zstd::bulk::compress(&vec![7; length], LEVEL).unwrap();
        for body in [
            Vec::new(),
            of(999)[..12].to_vec(),
            of(999).repeat(2),
            of(BODY_BYTES_MAX + 1),
        ] {
            assert!(decode([body, vec![ZSTD]].concat()).is_err());
        }
        assert!(decode(Vec::new()).is_err() && decode(vec![2]).is_err());
    }
}
