//! Encodes a key of an RDB file as a `SET` or `RESTORE` request.

use crate::{Answer, Peer, UpstreamError};
use shards::Kind;
use shards::rdb::{self, Dialect, KeyUsage, Value};
use std::io::{Read, Write};
use wire::put_request;

/// The uncompressed payload of a larger value could exceed the limit on an argument. Such a
/// collection is compressed, and such a string is stored without its eviction state.
const PLAIN_PAYLOAD_BYTES_MAX: usize = 256 << 20;

/// How a key is stored.
#[derive(Clone, Copy, Debug, Default)]
pub struct Storing {
    /// Unix time in milliseconds.
    pub expires_at_ms: Option<u64>,
    /// An existing key is overwritten.
    pub replaces: bool,
    /// If it has a use count, the server must [accept that](Peer::accepts_use_counts).
    pub usage: KeyUsage,
    /// The encoding that the server reads. `None` for Corewheel, which reads all of them.
    pub dialect: Option<Dialect>,
}

impl Storing {
    /// Appends a request that stores a value. Appends nothing for an unsupported one.
    pub fn put_value(self, out: &mut Vec<u8>, key: &[u8], value: &Value<'_>) {
        let mut payload = Vec::new();
        match value {
            Value::String(value)
                if self.usage == KeyUsage::default() || value.len() > PLAIN_PAYLOAD_BYTES_MAX =>
            {
                return self.put_set(out, key, value);
            }
            Value::String(value) => rdb::encode_string_plain(value, &mut payload),
            Value::Item(item) => item.encode(&mut payload),
            // Corewheel reads whichever type has all of a stream's state.
            Value::Collection(value) if self.dialect.is_none() && value.kind() == Kind::Stream => {
                value.encode(&mut payload)
            }
            Value::Collection(value) if value.bytes() > PLAIN_PAYLOAD_BYTES_MAX => {
                value.encode_for(self.dialect.unwrap_or_default(), &mut payload)
            }
            Value::Collection(value) => {
                value.encode_plain_for(self.dialect.unwrap_or_default(), &mut payload)
            }
            Value::Json(document) => payload = document.dump(),
            Value::Bloom(filter) => payload = filter.dump(),
            Value::Other(_) => return,
        }
        self.put_payload(out, key, &payload);
    }

    /// Appends a request that stores a `DUMP` payload. It is one request regardless of size, so an
    /// interrupted transfer leaves no partial value.
    pub fn put_payload(self, out: &mut Vec<u8>, key: &[u8], payload: &[u8]) {
        let expiry_time = self.expiry_time();
        let expiry_time = expiry_time.as_deref().unwrap_or("0").as_bytes();
        let usage = self.usage.restore_options();
        let mut args: Vec<&[u8]> = vec![b"RESTORE", key, expiry_time, payload, b"ABSTTL"];
        if self.replaces {
            args.push(b"REPLACE");
        }
        args.extend(usage.iter().map(String::as_bytes));
        put_request(out, &args);
    }

    /// `RESTORE` reads 0 as "never expires".
    fn expiry_time(self) -> Option<String> {
        self.expires_at_ms.map(|at_ms| at_ms.max(1).to_string())
    }

    fn put_set(self, out: &mut Vec<u8>, key: &[u8], value: &[u8]) {
        let expiry_time = self.expiry_time();
        let mut args = [&b"SET"[..], key, value, b"", b"", b""];
        let mut count = 3;
        if let Some(expiry_time) = &expiry_time {
            args[3..5].copy_from_slice(&[b"PXAT", expiry_time.as_bytes()]);
            count = 5;
        }
        if !self.replaces {
            args[count] = b"NX";
            count += 1;
        }
        put_request(out, &args[..count]);
    }
}

/// A `RESTORE` that changes nothing. A server that has the option `USES` goes on to reply with
/// [`wire::error::NEGATIVE_TTL`].
pub fn use_count_probe(key: &[u8]) -> [&[u8]; 7] {
    [b"RESTORE", key, b"-1", b"", b"REPLACE", b"USES", b"0"]
}

impl<S: Read + Write> Peer<S> {
    /// Whether the server's `RESTORE` has the option `USES`. No reply may be outstanding.
    pub fn accepts_use_counts(&mut self) -> Result<bool, UpstreamError> {
        let answer = self.probe(&use_count_probe(b"probe"))?;
        Ok(matches!(answer, Answer::Error(text) if text == wire::error::NEGATIVE_TTL))
    }
}
