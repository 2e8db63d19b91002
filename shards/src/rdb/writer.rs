//! Writes RDB files. The default is version 9 (Redis 5); streams and functions need Redis 7.0, and hash field expiry 7.4.
//!
//! The caller must not write a key twice in one database, or Redis refuses the file.

use super::collection::Collection;
use super::functions::OPCODE_FUNCTION;
use super::{Dialect, VERSION_VALKEY, VERSION_WRITTEN, crc64_append, encode_length, encode_text, encode_value, type_of};
use crate::storage::record::{Kind, Tag};
use std::io::{self, Write};

pub(super) const OPCODE_AUX: u8 = 250;
const OPCODE_RESIZE_DB: u8 = 251;
pub(super) const OPCODE_EXPIRE_MS: u8 = 252;
pub(super) const OPCODE_SELECT_DB: u8 = 254;
pub(super) const OPCODE_END: u8 = 255;

/// What is gathered before it is written.
const GATHERED_BYTES: usize = 256 * 1024;

/// Writes one file, which is invalid until [`Writer::end`].
#[derive(Debug)]
pub struct Writer<W> {
    output: W,
    dialect: Dialect,
    crc: u64,
    gathered: Vec<u8>,
}

impl<W: Write> Writer<W> {
    /// Begins a file. `output` needs no buffer.
    pub fn begin(output: W) -> Writer<W> {
        Writer::begin_for(Dialect::default(), output)
    }

    /// Begins a file for a particular server.
    pub fn begin_for(dialect: Dialect, output: W) -> Writer<W> {
        let magic = if dialect.is_valkey() { format!("VALKEY{VERSION_VALKEY:03}") } else { format!("REDIS{VERSION_WRITTEN:04}") };
        let mut gathered = Vec::with_capacity(GATHERED_BYTES);
        gathered.extend_from_slice(magic.as_bytes());
        Writer { output, dialect, crc: 0, gathered }
    }

    /// Says something about the file; readers pass over names that they do not know.
    pub fn about(&mut self, name: &str, value: &str) -> io::Result<()> {
        self.gathered.push(OPCODE_AUX);
        encode_text(name.as_bytes(), &mut self.gathered);
        encode_text(value.as_bytes(), &mut self.gathered);
        self.pass_on()
    }

    /// A library of functions, in front of all keys. Only Redis since 7.0 and Valkey read a file with one.
    pub fn library(&mut self, code: &[u8]) -> io::Result<()> {
        self.gathered.push(OPCODE_FUNCTION);
        encode_text(code, &mut self.gathered);
        self.pass_on()
    }

    /// What follows belongs to database `db`, which has about so many `keys`, so many of them with a deadline.
    pub fn database(&mut self, db: u32, keys: u64, expires: u64) -> io::Result<()> {
        self.gathered.push(OPCODE_SELECT_DB);
        encode_length(db as usize, &mut self.gathered);
        self.gathered.push(OPCODE_RESIZE_DB);
        encode_length(keys as usize, &mut self.gathered);
        encode_length(expires as usize, &mut self.gathered);
        self.pass_on()
    }

    /// A key that holds a string, until `expires_at_ms` (Unix time in milliseconds) if it has a deadline.
    pub fn string(&mut self, key: &[u8], value: &[u8], expires_at_ms: Option<u64>) -> io::Result<()> {
        self.key(Tag::of(Kind::String), key, value, expires_at_ms)
    }

    /// A key that holds a collection.
    pub fn collection(&mut self, key: &[u8], value: &Collection<'_>, expires_at_ms: Option<u64>) -> io::Result<()> {
        self.key(value.tag(), key, value.packed(), expires_at_ms)
    }

    fn key(&mut self, tag: Tag, key: &[u8], value: &[u8], expires_at_ms: Option<u64>) -> io::Result<()> {
        if let Some(at_ms) = expires_at_ms {
            self.gathered.push(OPCODE_EXPIRE_MS);
            self.gathered.extend_from_slice(&at_ms.to_le_bytes());
        }
        self.gathered.push(type_of(self.dialect, tag));
        encode_text(key, &mut self.gathered);
        encode_value(self.dialect, tag, value, encode_text, &mut self.gathered);
        self.pass_on()
    }

    /// Ends the file with its checksum and gives the output back. What the output holds back is the caller's to flush and sync.
    pub fn end(mut self) -> io::Result<W> {
        self.gathered.push(OPCODE_END);
        self.crc = crc64_append(self.crc, &self.gathered);
        self.gathered.extend_from_slice(&self.crc.to_le_bytes());
        self.output.write_all(&self.gathered)?;
        Ok(self.output)
    }

    fn pass_on(&mut self) -> io::Result<()> {
        if self.gathered.len() < GATHERED_BYTES {
            return Ok(());
        }
        self.crc = crc64_append(self.crc, &self.gathered);
        self.output.write_all(&self.gathered)?;
        self.gathered.clear();
        self.gathered.shrink_to(2 * GATHERED_BYTES);
        Ok(())
    }
}
