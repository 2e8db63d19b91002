//! Verifies the spill segments of incremental snapshots. It needs no key.

use super::inventory::Fault;
use crate::backup::object::checksum;
use shards::wal::{LinkedSegment, Links};
use std::collections::HashMap;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// The findings for all snapshots.
#[derive(Default)]
pub(super) struct Segments {
    /// Checksums by inode, so that a file that snapshots share is read once.
    checksums: HashMap<u64, Result<u32, String>>,
    /// The snapshots with data that the WAL lacks.
    unlogged: Vec<u64>,
    /// Damage that causes no fallback, by snapshot.
    damaged: Vec<(u64, Fault)>,
}

impl Segments {
    /// Verifies the segments of snapshot `id`. Fails if a start would fall back to an older one.
    pub(super) fn verify(&mut self, id: u64, folder: &Path, links: &Links) -> Result<(), Fault> {
        self.unlogged.extend(links.has_unlogged_data.then_some(id));
        for segment in &links.segments {
            match self.find_damage(folder.join(segment.name()), segment) {
                Err(fault) if !links.has_unlogged_data => return Err(fault),
                Err(fault) | Ok(Some(fault)) => self.damaged.push((id, fault)),
                Ok(None) => {}
            }
        }
        Ok(())
    }

    /// Fails if the file is missing or truncated.
    fn find_damage(
        &mut self,
        path: PathBuf,
        segment: &LinkedSegment,
    ) -> Result<Option<Fault>, Fault> {
        let bytes = u64::from(segment.bytes);
        let file =
            fs::metadata(&path).map_err(|error| Fault::new(path.clone(), 0, error.to_string()))?;
        if file.len() < bytes {
            return Err(Fault::new(
                path,
                file.len(),
                format!("it has {} bytes instead of {bytes}", file.len()),
            ));
        }
        Ok(
            match self
                .checksums
                .entry(file.ino())
                .or_insert_with(|| checksum(&path, bytes).map_err(|error| error.to_string()))
            {
                Ok(crc32c) if *crc32c == segment.crc32c => None,
                Ok(_) => Some(Fault::new(
                    path,
                    0,
                    "checksum mismatch; BGREWRITEAOF takes a snapshot without this file",
                )),
                Err(why) => Some(Fault::new(path, 0, why.clone())),
            },
        )
    }

    pub(super) fn has_unlogged_data(&self, id: u64) -> bool {
        self.unlogged.contains(&id)
    }

    /// The damaged segments of snapshot `id`.
    pub(super) fn faults(&self, id: u64) -> impl Iterator<Item = &Fault> {
        self.damaged
            .iter()
            .filter(move |(of, _)| *of == id)
            .map(|(_, fault)| fault)
    }
}
