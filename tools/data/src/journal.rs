//! Applies the sync journal to a directory that a crash left, without starting a server.

use persistence::data_dir::{DataDir, unfinished};
use persistence::wal::journal::JournalContents;
use shards::wal::{LogError, NodeId, segment_name};
use std::fs::{self, File};
use std::io::{self, ErrorKind, Read, Seek, SeekFrom};
use std::os::unix::fs::FileExt;
use std::path::Path;

/// Reads a directory's journal, which is empty if there is none.
pub(crate) fn read(directory: &DataDir, node: Option<NodeId>) -> Result<JournalContents, LogError> {
    match fs::read(directory.journal()) {
        Ok(bytes) => JournalContents::read(&bytes, node),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(JournalContents::default()),
        Err(error) => Err(LogError {
            place: 0,
            why: error.to_string().into(),
        }),
    }
}

/// Replaces each segment in the folder `log` that lacks some of the journal's frames with a
/// complete copy. Other hard links keep the original. The caller syncs the folder.
pub(crate) fn write_back(journal: &JournalContents, log: &Path) -> io::Result<()> {
    for (id, seq, offsets) in journal.segments() {
        let path = log.join(segment_name(id, seq));
        let mut segment = match File::open(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => continue,
            opened => opened?,
        };
        let mut bytes = Vec::new();
        segment.seek(SeekFrom::Start(offsets.start))?;
        segment
            .take(offsets.end - offsets.start)
            .read_to_end(&mut bytes)?;
        if !journal.patch(id, seq, offsets.start, &mut bytes) {
            continue;
        }
        let temporary = unfinished(&path);
        fs::copy(&path, &temporary)?;
        let copy = File::options().write(true).open(&temporary)?;
        copy.write_all_at(&bytes, offsets.start)?;
        copy.sync_all()?;
        fs::rename(&temporary, &path)?;
    }
    Ok(())
}
