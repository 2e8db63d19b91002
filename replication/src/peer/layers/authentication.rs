//! Encrypts frames with AES-256-GCM, under keys that derive from a shared secret. Each frame ends
//! with its tag, and the nonce counts the frames in that direction.
//!
//! The dialing side sends first, with one secret. The accepting side tries that frame with each of
//! its own, and keeps the one that fits.

use super::{Frame, Layer, Stack, Transfer};
use crate::peer::PeerError;
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce};
use ring::hkdf;
use std::cell::{Cell, OnceCell};
use std::rc::Rc;

/// Too short to hold a tag, so the other side reports an authentication failure. It does not
/// depend on any secret.
const REJECTION: [u8; 4] = [0; 4];

/// One direction of a connection.
struct Cipher {
    key: LessSafeKey,
    frames: Cell<u64>,
}

impl Cipher {
    /// `greetings` has both sides' random challenges, so a recorded connection cannot be replayed.
    fn new(secret: &[u8], greetings: &[u8], is_from_dialer: bool) -> Cipher {
        let extracted = hkdf::Salt::new(hkdf::HKDF_SHA256, greetings).extract(secret);
        let label = [u8::from(is_from_dialer)];
        let key = extracted
            .expand(&[&label], &AES_256_GCM)
            .expect("one key is within HKDF's output limit")
            .into();
        Cipher {
            key: LessSafeKey::new(key),
            frames: Cell::new(0),
        }
    }

    fn next_nonce(&self) -> Nonce {
        self.frames.update(|frames| frames + 1);
        let mut nonce = [0; 12];
        nonce[..8].copy_from_slice(&self.frames.get().to_le_bytes());
        Nonce::assume_unique_for_key(nonce)
    }

    fn encrypt(&self, mut frame: Vec<u8>) -> Vec<u8> {
        self.key
            .seal_in_place_append_tag(self.next_nonce(), Aad::empty(), &mut frame)
            .expect("a frame is within AES-GCM's limit");
        frame
    }

    fn decrypt(&self, mut frame: Vec<u8>) -> Option<Vec<u8>> {
        let body = self
            .key
            .open_in_place(self.next_nonce(), Aad::empty(), &mut frame);
        let body_bytes = body.ok()?.len();
        frame.truncate(body_bytes);
        Some(frame)
    }
}

struct Ciphers {
    incoming: Cipher,
    outgoing: Cipher,
}

impl Ciphers {
    fn new(secret: &[u8], greetings: &[u8], is_dialer: bool) -> Ciphers {
        Ciphers {
            incoming: Cipher::new(secret, greetings, !is_dialer),
            outgoing: Cipher::new(secret, greetings, is_dialer),
        }
    }
}

struct Authentication {
    below: Stack,
    chosen: OnceCell<Ciphers>,
    /// On the accepting side, until the first frame has arrived.
    candidates: Cell<Vec<Ciphers>>,
}

pub(in crate::peer) fn dialing(below: Stack, secret: &[u8], greetings: &[u8]) -> Stack {
    Rc::new(Authentication {
        below,
        chosen: Ciphers::new(secret, greetings, true).into(),
        candidates: Cell::default(),
    })
}

pub(in crate::peer) fn accepting(below: Stack, secrets: &[Vec<u8>], greetings: &[u8]) -> Stack {
    let candidates = secrets
        .iter()
        .map(|secret| Ciphers::new(secret, greetings, false));
    Rc::new(Authentication {
        below,
        chosen: OnceCell::new(),
        candidates: Cell::new(candidates.collect()),
    })
}

impl Layer for Authentication {
    fn send<'a>(&'a self, frame: Frame<'a>) -> Transfer<'a, ()> {
        let ciphers = self.chosen.get().expect("the dialing side sends first");
        self.below
            .send(Frame::of(ciphers.outgoing.encrypt(frame.into_bytes())))
    }

    fn receive(&self, bytes_max: usize) -> Transfer<'_, Vec<u8>> {
        Box::pin(async move {
            let frame = self.below.receive(bytes_max).await?;
            if let Some(ciphers) = self.chosen.get() {
                let body = ciphers.incoming.decrypt(frame);
                return body.ok_or(PeerError::Authentication);
            }
            for ciphers in self.candidates.take() {
                // A failed attempt overwrites its input.
                if let Some(body) = ciphers.incoming.decrypt(frame.clone()) {
                    self.chosen.get_or_init(|| ciphers);
                    return Ok(body);
                }
            }
            let _ = self.below.send(Frame::of(REJECTION.into())).await;
            Err(PeerError::Authentication)
        })
    }
}
