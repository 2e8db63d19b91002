//! The temporary file of a query or transaction that exceeds its memory.
//!
//! It has no name, and is always encrypted with a key that exists only in this process's memory.

use crate::{Budget, Error, Memory, Result, sqlstate};
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::rand::SystemRandom;
use rustix::fs::{FallocateFlags, fallocate};
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::{Mutex, MutexGuard, PoisonError};

/// A temporary file. Dropping it frees its space.
pub struct SpillFile {
    file: File,
    key: LessSafeKey,
    space: Mutex<Space>,
    limit: usize,
}

struct Space {
    /// The offset of the next block.
    end: u64,
    /// The blocks that have not been freed, as a part of the limit on disk space.
    used: Budget,
}

/// The location of a block.
#[derive(Clone, Copy, Debug)]
pub struct Extent {
    offset: u64,
    len: usize,
}

impl Extent {
    /// Identifies the block in its file.
    pub fn offset(self) -> u64 {
        self.offset
    }

    fn end(self) -> u64 {
        self.offset + self.len as u64
    }
}

impl SpillFile {
    /// `space` counts the bytes of the file; see [`Memory::disk`].
    pub fn new(space: &Memory) -> Result<SpillFile> {
        let secret = ring::rand::generate::<[u8; 32]>(&SystemRandom::new())
            .map_err(cipher_error)?
            .expose();
        let key = UnboundKey::new(&AES_256_GCM, &secret).map_err(cipher_error)?;
        Ok(SpillFile {
            file: tempfile::tempfile().map_err(io_error)?,
            key: LessSafeKey::new(key),
            space: Mutex::new(Space {
                end: 0,
                used: space.budget(),
            }),
            limit: space.limit(),
        })
    }

    fn space(&self) -> MutexGuard<'_, Space> {
        self.space.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The space in use.
    pub fn bytes(&self) -> usize {
        self.space().used.bytes()
    }

    /// The size of all blocks so far, including those that have been freed.
    pub fn written_bytes(&self) -> usize {
        self.space().end as usize
    }

    /// Writes a block.
    pub fn append(&self, mut block: Vec<u8>) -> Result<Extent> {
        let extent = self.allocate(block.len() + AES_256_GCM.tag_len())?;
        self.key
            .seal_in_place_append_tag(nonce(extent), Aad::empty(), &mut block)
            .map_err(cipher_error)?;
        if let Err(error) = self.file.write_all_at(&block, extent.offset) {
            self.free(&[extent]);
            return Err(io_error(error));
        }
        Ok(extent)
    }

    fn allocate(&self, len: usize) -> Result<Extent> {
        let mut space = self.space();
        if space.used.charge_bytes(len).is_err() {
            let limit = if space.used.bytes() + len > self.limit {
                format!("the limit of {} kB", self.limit >> 10)
            } else {
                "this user's share".into()
            };
            let message = format!("temporary file size exceeds {limit}");
            let error = Error::new(sqlstate::CONFIGURATION_LIMIT_EXCEEDED, message);
            return Err(error.with_hint("See temp_file_limit and sql-query-memory-mb."));
        }
        let offset = space.end;
        space.end += len as u64;
        Ok(Extent { offset, len })
    }

    /// Reads a block that has not been freed.
    pub fn read(&self, extent: Extent) -> Result<Vec<u8>> {
        let mut block = vec![0; extent.len];
        self.file
            .read_exact_at(&mut block, extent.offset)
            .map_err(io_error)?;
        let plain = self
            .key
            .open_in_place(nonce(extent), Aad::empty(), &mut block)
            .map_err(|_| Error::new(sqlstate::DATA_CORRUPTED, "a temporary file is damaged"))?;
        let len = plain.len();
        block.truncate(len);
        Ok(block)
    }

    /// Returns the space of blocks to the file system. If that cannot make holes, the space stays
    /// in use until the file is dropped.
    pub fn free(&self, extents: &[Extent]) {
        let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
        for adjacent in extents.chunk_by(|a, b| a.end() == b.offset) {
            let len: usize = adjacent.iter().map(|extent| extent.len).sum();
            if fallocate(&self.file, flags, adjacent[0].offset, len as u64).is_ok() {
                let used = &mut self.space().used;
                used.resize(used.bytes() - len);
            }
        }
    }
}

/// No offset is written twice, so it can serve as the nonce.
fn nonce(extent: Extent) -> Nonce {
    let mut nonce = [0; NONCE_LEN];
    nonce[..size_of::<u64>()].copy_from_slice(&extent.offset.to_le_bytes());
    Nonce::assume_unique_for_key(nonce)
}

fn cipher_error(_: ring::error::Unspecified) -> Error {
    Error::internal("could not encrypt a temporary file")
}

fn io_error(error: io::Error) -> Error {
    let code = match error.kind() {
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => sqlstate::DISK_FULL,
        _ => sqlstate::IO_ERROR,
    };
    let message = format!(
        "could not use a temporary file in {}: {error}",
        std::env::temp_dir().display()
    );
    Error::new(code, message).with_hint("Set TMPDIR for the server.")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn block() -> Vec<u8> {
        b"a secret value ".repeat(1000)
    }

    #[test]
    fn the_file_does_not_show_its_blocks_and_damage_is_an_error() {
        let file = SpillFile::new(&Memory::new(1 << 20)).unwrap();
        let extent = file.append(block()).unwrap();
        assert_eq!(file.read(extent).unwrap(), block());

        let mut stored = vec![0; file.bytes()];
        file.file.read_exact_at(&mut stored, 0).unwrap();
        assert!(!stored.windows(6).any(|bytes| bytes == b"secret"));

        file.file.write_all_at(&[0; 16], 100).unwrap();
        let error = file.read(extent).unwrap_err();
        assert_eq!(error.code, sqlstate::DATA_CORRUPTED);
    }

    #[test]
    fn freed_blocks_do_not_count_toward_the_limit() {
        let file = SpillFile::new(&Memory::new(40_000)).unwrap();
        let [first, second] = [(); 2].map(|()| file.append(block()).unwrap());
        let error = file.append(block()).unwrap_err();
        assert_eq!(error.code, sqlstate::CONFIGURATION_LIMIT_EXCEEDED);

        file.free(&[first]);
        let third = file.append(block()).unwrap();
        for extent in [second, third] {
            assert_eq!(file.read(extent).unwrap(), block());
        }
    }
}
