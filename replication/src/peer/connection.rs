//! Frames: `length u32 | body | trailer`, where the length counts the body and the trailer.
//!
//! Without a shared secret, the trailer is a CRC-32C. With one, the body is encrypted with
//! AES-256-GCM, the trailer is the tag, and the nonce counts the frames in that direction. Between
//! regions, [`compression`] comes first.

use super::PeerError;
use super::layers::compression;
use crate::encoding::Encoding;
use crate::log::record::ClusterId;
use crate::platform::Socket;
use crate::{BROADCAST_BYTES_MAX, CALL_BYTES_MAX, MemberId};
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce};
use ring::hkdf;
use shards::wal::FeatureLevel;
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader, ReadHalf, WriteHalf};

/// The limit until a peer has sent one valid frame.
const FIRST_FRAME_BYTES_MAX: usize = 64 << 10;
const FRAME_BYTES_MAX: usize = BROADCAST_BYTES_MAX + (4 << 20);
/// A buffer is at most this much larger than what has arrived.
const READ_AHEAD_BYTES: usize = 1 << 20;

/// Encrypts one direction of a connection.
pub(super) struct Cipher {
    key: Box<LessSafeKey>,
    frames: u64,
}

impl Cipher {
    /// `greetings` has both sides' random challenges, so a recorded connection cannot be replayed.
    pub(super) fn new(secret: &[u8], greetings: &[u8], from_client: bool) -> Cipher {
        let extracted = hkdf::Salt::new(hkdf::HKDF_SHA256, greetings).extract(secret);
        let label = [u8::from(from_client)];
        let key = extracted
            .expand(&[&label], &AES_256_GCM)
            .expect("one key is within HKDF's output limit")
            .into();
        Cipher {
            key: Box::new(LessSafeKey::new(key)),
            frames: 0,
        }
    }

    fn next_nonce(&mut self) -> Nonce {
        self.frames += 1;
        let mut nonce = [0; 12];
        nonce[..8].copy_from_slice(&self.frames.to_le_bytes());
        Nonce::assume_unique_for_key(nonce)
    }
}

pub(crate) struct Reader {
    socket: BufReader<ReadHalf<Box<dyn Socket>>>,
    cipher: Option<Cipher>,
    bytes_max: usize,
    is_between_regions: bool,
}

impl Reader {
    pub(crate) async fn receive_bytes(&mut self) -> Result<Vec<u8>, PeerError> {
        let length = self.socket.read_u32_le().await? as usize;
        if length > self.bytes_max {
            return Err(PeerError::Malformed("its length exceeds the limit"));
        }
        let mut frame = vec![0; length.min(READ_AHEAD_BYTES)];
        self.socket.read_exact(&mut frame).await?;
        while frame.len() < length {
            let start = frame.len();
            frame.resize(length.min(start + READ_AHEAD_BYTES), 0);
            self.socket.read_exact(&mut frame[start..]).await?;
        }
        let body_bytes = if let Some(cipher) = &mut self.cipher {
            let nonce = cipher.next_nonce();
            cipher
                .key
                .open_in_place(nonce, Aad::empty(), &mut frame)
                .map_err(|_| PeerError::Authentication)?
                .len()
        } else {
            let checked = frame
                .split_last_chunk()
                .filter(|(body, crc)| crc32c::crc32c(body).to_le_bytes() == **crc);
            checked
                .ok_or(PeerError::Malformed("checksum mismatch"))?
                .0
                .len()
        };
        frame.truncate(body_bytes);
        self.bytes_max = self.bytes_max.max(FRAME_BYTES_MAX);
        if self.is_between_regions {
            compression::decode(frame)
        } else {
            Ok(frame)
        }
    }

    pub(crate) async fn receive<T: Encoding>(&mut self) -> Result<T, PeerError> {
        T::decode(&self.receive_bytes().await?).ok_or(PeerError::Malformed("invalid message"))
    }
}

pub(crate) struct Writer {
    socket: WriteHalf<Box<dyn Socket>>,
    cipher: Option<Cipher>,
    is_between_regions: bool,
    /// A tunnel's requests hold passwords beside clients' data, so their compressed length could
    /// reveal a password.
    pub(crate) sends_credentials: bool,
}

impl Writer {
    /// `frame` starts with four bytes for the length.
    async fn finish(&mut self, mut frame: Vec<u8>) -> Result<(), PeerError> {
        if self.is_between_regions {
            compression::encode(&mut frame, 4, !self.sends_credentials);
        }
        if let Some(cipher) = &mut self.cipher {
            let nonce = cipher.next_nonce();
            let tag = cipher
                .key
                .seal_in_place_separate_tag(nonce, Aad::empty(), &mut frame[4..])
                .expect("a frame is within AES-GCM's limit");
            frame.extend_from_slice(tag.as_ref());
        } else {
            frame.extend(crc32c::crc32c(&frame[4..]).to_le_bytes());
        }
        let length = frame.len() as u32 - 4;
        frame[..4].copy_from_slice(&length.to_le_bytes());
        self.socket.write_all(&frame).await?;
        Ok(self.socket.flush().await?)
    }

    fn buffer(body_bytes: usize) -> Vec<u8> {
        let mut frame = Vec::with_capacity(body_bytes + 256);
        frame.extend([0; 4]);
        frame
    }

    pub(crate) async fn send_bytes(&mut self, body: &[u8]) -> Result<(), PeerError> {
        let mut frame = Writer::buffer(body.len());
        frame.extend_from_slice(body);
        self.finish(frame).await
    }

    pub(crate) async fn send(&mut self, message: &impl Encoding) -> Result<(), PeerError> {
        self.finish(message.encode(Writer::buffer(0))).await
    }

    /// Makes the peer report an authentication failure, without sending anything that depends on
    /// the secret.
    pub(super) async fn reject(&mut self) {
        self.cipher = None;
        let _ = self.send_bytes(&[]).await;
    }
}

pub(crate) struct Connection {
    pub(crate) reader: Reader,
    pub(crate) writer: Writer,
    /// The highest feature level of the other node. A message of a higher level must not be sent to
    /// it.
    pub(crate) level: FeatureLevel,
    /// The replica set and ID of the node that was dialed, if it stated both.
    pub(crate) peer: Option<(ClusterId, MemberId)>,
    /// That node had yet to found or join a replica set, so only a later handshake can state it.
    pub(crate) is_peer_joining: bool,
}

impl Connection {
    pub(super) fn new(
        socket: Box<dyn Socket>,
        incoming: Option<Cipher>,
        outgoing: Option<Cipher>,
    ) -> Connection {
        let (read, write) = tokio::io::split(socket);
        let reader = Reader {
            socket: BufReader::with_capacity(16 << 10, read),
            cipher: incoming,
            bytes_max: FIRST_FRAME_BYTES_MAX,
            is_between_regions: false,
        };
        let writer = Writer {
            socket: write,
            cipher: outgoing,
            is_between_regions: false,
            sends_credentials: false,
        };
        Connection {
            reader,
            writer,
            level: FeatureLevel::OLDEST,
            peer: None,
            is_peer_joining: false,
        }
    }

    /// Applies the handshake's agreement on compression to all later frames.
    pub(crate) fn set_between_regions(&mut self, is_agreed: bool) {
        self.reader.is_between_regions = is_agreed;
        self.writer.is_between_regions = is_agreed;
    }

    /// Raises the frame limit of an authenticated connection to that of calls between groups.
    pub(crate) fn between_groups(mut self) -> Connection {
        self.reader.bytes_max = CALL_BYTES_MAX + FIRST_FRAME_BYTES_MAX;
        self
    }

    pub(crate) async fn call<T: Encoding>(
        &mut self,
        message: &impl Encoding,
    ) -> Result<T, PeerError> {
        self.writer.send(message).await?;
        self.reader.receive().await
    }
}
