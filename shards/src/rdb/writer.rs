//! Writes RDB files. The default is version 9 (Redis 5); streams and functions need Redis 7.0, and
//! hash field expiry 7.4.
//!
//! The caller must not write a key twice in one database, or Redis refuses the file.

use super::collection::Collection;
use super::functions::OPCODE_FUNCTION;
use super::item::{self, ItemValue};
use super::{Dialect, Encoder, KeyUsage, crc64_append, encode_length, encode_text, format_of};
use crate::value::Type;
use std::io::{self, Write};

pub(super) const OPCODE_AUX: u8 = 250;
const OPCODE_RESIZE_DB: u8 = 251;
pub(super) const OPCODE_EXPIRE_MS: u8 = 252;
pub(super) const OPCODE_SELECT_DB: u8 = 254;
pub(super) const OPCODE_END: u8 = 255;

/// The number of bytes buffered before a write.
const BUFFER_BYTES: usize = 256 * 1024;

/// Writes one file, which is invalid until [`Writer::end`].
#[derive(Debug)]
pub struct Writer<W> {
    output: W,
    dialect: Dialect,
    crc: u64,
    buffer: Vec<u8>,
    next_usage: KeyUsage,
}

impl<W: Write> Writer<W> {
    /// Starts a file. `output` need not be buffered.
    pub fn begin(output: W) -> Writer<W> {
        Writer::begin_for(Dialect::default(), output)
    }

    /// Begins a file for a particular server.
    pub fn begin_for(dialect: Dialect, output: W) -> Writer<W> {
        let mut buffer = Vec::with_capacity(BUFFER_BYTES);
        buffer.extend_from_slice(dialect.magic().as_bytes());
        Writer {
            output,
            dialect,
            crc: 0,
            buffer,
            next_usage: KeyUsage::default(),
        }
    }

    /// Writes an auxiliary field. Readers ignore names that they do not know.
    pub fn about(&mut self, name: &str, value: &str) -> io::Result<()> {
        self.buffer.push(OPCODE_AUX);
        encode_text(name.as_bytes(), &mut self.buffer);
        encode_text(value.as_bytes(), &mut self.buffer);
        self.flush_if_full()
    }

    /// Writes a function library, which must precede all keys. Reading such a file needs Valkey, or
    /// Redis 7.0 or later.
    pub fn library(&mut self, code: &[u8]) -> io::Result<()> {
        self.buffer.push(OPCODE_FUNCTION);
        encode_text(code, &mut self.buffer);
        self.flush_if_full()
    }

    /// Selects database `db` for the following keys. `keys` and `expires` are hints of its number
    /// of keys, and of keys with a TTL.
    pub fn database(&mut self, db: u32, keys: u64, expires: u64) -> io::Result<()> {
        self.buffer.push(OPCODE_SELECT_DB);
        encode_length(db as usize, &mut self.buffer);
        self.buffer.push(OPCODE_RESIZE_DB);
        encode_length(keys as usize, &mut self.buffer);
        encode_length(expires as usize, &mut self.buffer);
        self.flush_if_full()
    }

    /// Sets the eviction state of the next key.
    pub fn set_usage(&mut self, usage: KeyUsage) {
        self.next_usage = usage;
    }

    /// Writes a string key, with an optional expiry time in Unix milliseconds.
    pub fn string(
        &mut self,
        key: &[u8],
        value: &[u8],
        expires_at_ms: Option<u64>,
    ) -> io::Result<()> {
        self.key(Type::String, key, value, expires_at_ms)
    }

    /// Writes an item. Other servers load it as a plain string.
    pub fn item(
        &mut self,
        key: &[u8],
        value: ItemValue<'_>,
        expires_at_ms: Option<u64>,
    ) -> io::Result<()> {
        item::encode_field(value.prefix(), &mut self.buffer);
        self.string(key, value.text, expires_at_ms)
    }

    /// Writes a collection key.
    pub fn collection(
        &mut self,
        key: &[u8],
        value: &Collection<'_>,
        expires_at_ms: Option<u64>,
    ) -> io::Result<()> {
        self.key(value.value_type(), key, value.packed(), expires_at_ms)
    }

    pub(crate) fn key(
        &mut self,
        value_type: Type,
        key: &[u8],
        value: &[u8],
        expires_at_ms: Option<u64>,
    ) -> io::Result<()> {
        if let Some(at_ms) = expires_at_ms {
            self.buffer.push(OPCODE_EXPIRE_MS);
            self.buffer.extend_from_slice(&at_ms.to_le_bytes());
        }
        std::mem::take(&mut self.next_usage).encode(&mut self.buffer);
        self.buffer.push(format_of(self.dialect, value_type).0);
        encode_text(key, &mut self.buffer);
        Encoder::new(self.dialect, &mut self.buffer).value(value_type, value);
        self.flush_if_full()
    }

    /// Writes the end marker and checksum, and returns the output. The caller must flush and sync
    /// it.
    pub fn end(mut self) -> io::Result<W> {
        self.buffer.push(OPCODE_END);
        self.crc = crc64_append(self.crc, &self.buffer);
        self.buffer.extend_from_slice(&self.crc.to_le_bytes());
        self.output.write_all(&self.buffer)?;
        Ok(self.output)
    }

    fn flush_if_full(&mut self) -> io::Result<()> {
        if self.buffer.len() < BUFFER_BYTES {
            return Ok(());
        }
        self.crc = crc64_append(self.crc, &self.buffer);
        self.output.write_all(&self.buffer)?;
        self.buffer.clear();
        self.buffer.shrink_to(2 * BUFFER_BYTES);
        Ok(())
    }
}
