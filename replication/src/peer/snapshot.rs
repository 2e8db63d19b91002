//! Snapshot transfer. Files are streamed unchanged, one chunk in memory at a time.
//!
//! Both sides verify the checksums, so a node never installs a snapshot that it cannot load. A
//! sender that finds damage abandons the transfer and takes a new snapshot.

use super::connection::{Connection, Reader};
use super::handshake::dial_member;
use super::message::{Purpose, SnapshotOffer};
use super::snapshot_check::{FileCheck, check_listing};
use super::{PeerError, within};
use crate::log::record::{StoredSnapshot, Vote};
use crate::node::Node;
use crate::node::compaction::RECEIVED_PREFIX;
use crate::runtime::{random, sleep};
use crate::{Error, LOG_DIR, MemberId};
use std::io::{self, ErrorKind};

/// The receiver syncs after this many bytes, so that no sync takes long.
const SYNC_BYTES: u64 = 16 << 20;
/// The timeout of each step, in bulk timeouts. It is generous because a failed transfer starts
/// over.
pub(crate) const STEP_TIMEOUTS: u32 = 4;

/// Returns the receiver's vote.
pub(crate) async fn send(
    node: &Node,
    target: MemberId,
    vote: Vote,
    snapshot: StoredSnapshot,
) -> Result<Vote, PeerError> {
    if node.has_damaged_snapshot() {
        return Err(PeerError::Io("the snapshot is damaged".into()));
    }
    let (connection, _) = dial_member(node, target, Purpose::Snapshot).await?;
    node.peers.note_snapshot(target, snapshot.index());
    let sent = stream_files(node, connection, vote, snapshot).await;
    if let Err(error) = &sent {
        tracing::warn!("cannot send a snapshot to {target}: {error}");
        sleep(node.config.timeouts.election).await;
    }
    sent
}

async fn stream_files(
    node: &Node,
    mut connection: Connection,
    vote: Vote,
    snapshot: StoredSnapshot,
) -> Result<Vote, PeerError> {
    // Open files stay readable if a newer snapshot replaces them. Deletion may have begun if that
    // happened while they were listed.
    let files = node.open_snapshot(&snapshot).await;
    if node.snapshot().dir != snapshot.dir {
        return Err(PeerError::Io("a newer snapshot replaced it".into()));
    }
    let limit = node.bulk_timeout() * STEP_TIMEOUTS;
    let damaged = |why: String| {
        node.note_damage(&snapshot, &why);
        PeerError::Io(why)
    };
    let files = match files {
        Err(error) if matches!(&error, Error::Io { source, .. } if is_damage(source)) => {
            return Err(damaged(error.to_string()));
        }
        files => files?,
    };
    let listing = files
        .iter()
        .map(|(name, _, length)| (name.clone(), *length))
        .collect();
    let offer = SnapshotOffer {
        vote,
        snapshot: snapshot.clone(),
        files: listing,
    };
    if snapshot.dir.is_some() {
        check_listing(&offer.files).map_err(damaged)?;
    }
    within(limit, connection.writer.send(&offer)).await?;
    let chunk_bytes = node.config.limits.fragment_bytes.next_multiple_of(4096);
    for (name, file, length) in &files {
        let mut check = FileCheck::new(name, *length, &offer.files);
        for offset in (0..*length).step_by(chunk_bytes) {
            let chunk = match file.read(offset, chunk_bytes).await {
                Err(error) if is_damage(&error) => {
                    return Err(damaged(format!("cannot read {name}: {error}")));
                }
                chunk => chunk?,
            };
            check.feed(&chunk).map_err(damaged)?;
            within(limit, connection.writer.send_bytes(&chunk)).await?;
        }
    }
    let vote = within(limit, connection.reader.receive()).await?;
    node.counters.borrow_mut().snapshots_sent += u64::from(!files.is_empty());
    Ok(vote)
}

/// False for errors that a new snapshot would not cure, such as a lack of file descriptors.
fn is_damage(error: &io::Error) -> bool {
    error.kind() == ErrorKind::NotFound
        || matches!(
            error.raw_os_error(),
            Some(libc::EIO | libc::EBADMSG | libc::EUCLEAN)
        )
}

pub(super) async fn receive(
    node: &Node,
    mut connection: Connection,
    from: MemberId,
) -> Result<(), PeerError> {
    let offer: SnapshotOffer = within(node.bulk_timeout(), connection.reader.receive()).await?;
    if !offer.is_valid(from) {
        return Err(PeerError::Malformed("the snapshot offer is inconsistent"));
    }
    let dir = offer
        .snapshot
        .dir
        .as_ref()
        .map(|_| format!("{LOG_DIR}/{RECEIVED_PREFIX}{:016x}", random()));
    let installed = async {
        if let Some(dir) = &dir {
            tracing::info!(
                "receiving a snapshot at index {} from {from}",
                offer.snapshot.index()
            );
            store_files(node, &mut connection.reader, dir, &offer).await?;
            node.counters.borrow_mut().snapshots_received += 1;
        }
        node.raft()
            .install(
                offer.vote,
                StoredSnapshot {
                    dir: dir.clone(),
                    ..offer.snapshot
                },
            )
            .await
            .ok_or(PeerError::Closed)
    };
    let installed = installed.await;
    node.discard_snapshot(dir);
    connection.writer.send(&installed?).await
}

async fn store_files(
    node: &Node,
    reader: &mut Reader,
    dir: &str,
    offer: &SnapshotOffer,
) -> Result<(), PeerError> {
    let disk = node.platform.disk();
    let dir = node.config.dir.join(dir);
    disk.create_dir(&dir)
        .await
        .map_err(Error::io("create", &dir))?;
    for (name, length) in &offer.files {
        let path = dir.join(name);
        let file = disk
            .create(&path, 0)
            .await
            .map_err(Error::io("create", &path))?;
        let mut offset = 0;
        let mut check = FileCheck::new(name, *length, &offer.files);
        while offset < *length {
            let chunk = within(node.bulk_timeout() * STEP_TIMEOUTS, reader.receive_bytes()).await?;
            let end = offset + chunk.len() as u64;
            if end == offset || end > *length {
                return Err(PeerError::Malformed(
                    "a snapshot chunk does not fit its file",
                ));
            }
            if node.vote().term > offer.vote.term {
                return Err(PeerError::Io(
                    "the snapshot's sender no longer leads".into(),
                ));
            }
            check.feed(&chunk).map_err(|why| {
                PeerError::Io(format!("the sender's snapshot is unusable: {why}"))
            })?;
            file.write(offset, chunk)
                .await
                .map_err(Error::io("write", &path))?;
            if end == *length || end / SYNC_BYTES > offset / SYNC_BYTES {
                file.sync().await.map_err(Error::io("sync", &path))?;
            }
            offset = end;
        }
    }
    for dir in dir.ancestors().take(2) {
        disk.sync_dir(dir).await.map_err(Error::io("sync", dir))?;
    }
    Ok(())
}
