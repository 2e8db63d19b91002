//! RCP, the protocol of rstmdb: its framing, and a blocking client.
//!
//! A frame is `"RCPX" | version u16 | flags u16 | extension length u16 | payload length u32 |
//! payload CRC-32C u32`, big-endian, followed by the extension, which is ignored, and a JSON
//! payload.

use crate::Stream;
use serde_json::{Value as Json, json};
use std::io::{Read, Write};

/// The protocol version.
pub const VERSION: u16 = 1;
/// The size limit of a payload.
pub const PAYLOAD_BYTES_MAX: usize = 16 * 1024 * 1024;

const MAGIC: &[u8] = b"RCPX";
const HEADER_BYTES: usize = 18;
const HAS_CRC: u16 = 1;
/// The checksum flag and the two stream flags. No implementation supports the compression flag.
const SUPPORTED_FLAGS: u16 = HAS_CRC | 4 | 8;

/// An invalid frame. The rest of the stream cannot be trusted.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum FrameError {
    /// The peer speaks another protocol.
    #[error("invalid frame: it does not start with RCPX")]
    Magic,
    /// The peer speaks another version.
    #[error("unsupported protocol version {0}; expected {VERSION}")]
    Version(u64),
    /// Compression or an undefined flag.
    #[error("invalid frame: unsupported flags {0:#06x}")]
    Flags(u16),
    /// See [`PAYLOAD_BYTES_MAX`].
    #[error("invalid frame: the payload exceeds {PAYLOAD_BYTES_MAX} bytes")]
    TooLarge,
    /// The payload is damaged.
    #[error("invalid frame: checksum mismatch")]
    Checksum,
}

/// Appends a frame. The payload must not exceed [`PAYLOAD_BYTES_MAX`].
pub fn encode(payload: &[u8], out: &mut Vec<u8>) {
    out.extend_from_slice(MAGIC);
    out.extend_from_slice([VERSION, HAS_CRC, 0].map(u16::to_be_bytes).as_flattened());
    out.extend_from_slice(
        [payload.len() as u32, crc32c::crc32c(payload)]
            .map(u32::to_be_bytes)
            .as_flattened(),
    );
    out.extend_from_slice(payload);
}

/// Returns the first frame's payload and total length, or `None` if the frame is incomplete.
pub fn decode(input: &[u8]) -> Result<Option<(&[u8], usize)>, FrameError> {
    if !input.starts_with(&MAGIC[..input.len().min(MAGIC.len())]) {
        return Err(FrameError::Magic);
    }
    let Some(header) = input.first_chunk::<HEADER_BYTES>() else {
        return Ok(None);
    };
    let [version, flags, extension] =
        [4, 6, 8].map(|at| u16::from_be_bytes([header[at], header[at + 1]]));
    let [length, crc] =
        [10, 14].map(|at| u32::from_be_bytes(std::array::from_fn(|index| header[at + index])));
    let start = HEADER_BYTES + usize::from(extension);
    let length = length as usize;
    match input.get(start..start + length) {
        _ if version != VERSION => Err(FrameError::Version(version.into())),
        _ if flags & !SUPPORTED_FLAGS != 0 => Err(FrameError::Flags(flags)),
        _ if length > PAYLOAD_BYTES_MAX => Err(FrameError::TooLarge),
        Some(payload) if flags & HAS_CRC != 0 && crc32c::crc32c(payload) != crc => {
            Err(FrameError::Checksum)
        }
        payload => Ok(payload.map(|payload| (payload, start + length))),
    }
}

/// A failed request.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The connection failed, or the server sent `CODE message`.
    #[error(transparent)]
    Request(#[from] crate::Error),
    /// The server sent an invalid frame.
    #[error("{0}; check that this is an RCP port")]
    Frame(#[from] FrameError),
    /// The response has the wrong shape.
    #[error("invalid response: {0}")]
    Response(#[from] serde_json::Error),
}

#[derive(serde::Deserialize)]
struct Response<T> {
    result: Option<T>,
    #[serde(default)]
    error: Json,
}

/// A connection without subscriptions, so responses arrive in the order of the requests.
pub struct Connection {
    stream: Stream,
    input: Vec<u8>,
}

impl Connection {
    /// Greets the server, and authenticates if there is a token.
    pub fn open(stream: Stream, token: Option<&[u8]>) -> Result<Connection, Error> {
        let mut connection = Connection {
            stream,
            input: Vec::new(),
        };
        connection.call::<Json>("HELLO", &json!({"protocol_version": VERSION}))?;
        if let Some(token) = token {
            connection.call::<Json>(
                "AUTH",
                &json!({"method": "bearer", "token": String::from_utf8_lossy(token)}),
            )?;
        }
        Ok(connection)
    }

    /// Sends a request and returns its result.
    pub fn call<T: serde::de::DeserializeOwned>(
        &mut self,
        op: &str,
        params: &Json,
    ) -> Result<T, Error> {
        let mut frame = Vec::new();
        encode(
            format!(r#"{{"type":"request","id":"1","op":"{op}","params":{params}}}"#).as_bytes(),
            &mut frame,
        );
        self.stream.write_all(&frame).map_err(crate::Error::from)?;
        let mut chunk = [0; 8192];
        loop {
            if let Some((payload, length)) = decode(&self.input)? {
                let Response { result, error } = serde_json::from_slice(payload)?;
                self.input.drain(..length);
                let describe = || {
                    ["code", "message"]
                        .map(|field| error[field].as_str().unwrap_or_default())
                        .join(" ")
                };
                return result.ok_or_else(|| crate::Error::Server(describe()).into());
            }
            match self.stream.read(&mut chunk).map_err(crate::Error::from)? {
                0 => return Err(crate::Error::Closed.into()),
                count => self.input.extend_from_slice(&chunk[..count]),
            }
        }
    }
}
