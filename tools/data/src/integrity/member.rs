//! `check` for the directory of a replica set member.

use super::IntegrityError;
use super::check::Verdict;
use super::inventory::{Fault, list, lock, read_front};
use config::args::human_bytes;
use config::compression::Compression;
use config::keyring::Keyring;
use persistence::codec::Decoder;
use persistence::data_dir::DataDir;
use persistence::raft_log::LogCodec;
use persistence::recovery::{RecoveryError, dry_run_member};
use replication::offline::{Log, valid_bytes};
use replication::{Error, LOG_DIR};
use shards::wal::SegmentHeader;
use std::fmt::Display;
use std::sync::Arc;

/// A member is never repaired in place: it may have promised the lost entries to a leader.
pub(super) const ADVICE: &str = "empty the directory and start the node again, or restore a backup \
    if no other member has the data";

/// Verifies the Raft log and the snapshot, replays them, and prints the findings.
pub(super) fn check(directory: &DataDir, keys: &Keyring) -> Result<Verdict, IntegrityError> {
    let _lock = lock(directory)?;
    let folder = directory.root().join(LOG_DIR);
    let mut segments: Vec<_> = list(&folder)?
        .iter()
        .filter(|name| name.ends_with(".log"))
        .map(|name| folder.join(name))
        .collect();
    segments.sort_unstable();
    for path in &segments {
        match valid_bytes(path) {
            Ok(bytes) => println!("{}: {}: ok", path.display(), human_bytes(bytes)),
            Err(error) => return log_error(error),
        }
    }
    let mut headers = segments
        .iter()
        .filter_map(|path| SegmentHeader::read(&read_front(path).ok()?).ok());
    if let Some((header, _)) = headers.find(|(header, _)| Decoder::of(header, keys).is_none()) {
        let why = format!(
            "the log's checksums are valid, but the rest needs key {}; use --encryption-key-file",
            header.key_number
        );
        return Err(IntegrityError(why));
    }
    let log = match Log::open(
        directory.root(),
        Arc::new(LogCodec::new(keys.clone(), Compression::None)),
    ) {
        Ok(log) => log,
        Err(error) => return log_error(error),
    };
    let summary = log.summary();
    println!(
        "member {}, term {}: log up to index {}, committed up to {}",
        summary.id, summary.term, summary.last_index, summary.commit_index
    );
    match dry_run_member(directory, keys, &log) {
        Ok(()) => {}
        Err(RecoveryError::Damaged(damage)) => {
            return Ok(damaged(&Fault::new(damage.file, damage.at, damage.why)));
        }
        Err(error) => return Err(IntegrityError(error.to_string())),
    }
    if let Some(snapshot) = &summary.snapshot {
        println!("{}: ok", directory.root().join(&snapshot.dir).display());
    }
    println!(
        "{}",
        if summary.torn {
            "torn: the next start will discard an incomplete last write"
        } else {
            "clean: no damage found"
        }
    );
    Ok(if summary.torn {
        Verdict::Torn
    } else {
        Verdict::Clean
    })
}

fn log_error(error: Error) -> Result<Verdict, IntegrityError> {
    if matches!(error, Error::Unreadable { .. }) {
        Ok(damaged(&error))
    } else {
        Err(IntegrityError(error.to_string()))
    }
}

fn damaged(why: &dyn Display) -> Verdict {
    println!("{why}\ndamaged: the server cannot start; {ADVICE}");
    Verdict::Damaged
}
