//! Prepares a WAL's next segment, retires its finished ones, and tracks whether the disk has space.
//!
//! The next segment is prepared under a temporary name. Its allocation, header, rename and
//! directory entry are made durable in that order before any frame is written to it.

use super::{Ending, IGNORED, Identity, RETIRE, SPARE, Segment, Spare, WriteError, Writer, token};
use crate::codec::Encoder;
use crate::data_dir::unfinished;
use crate::wal::buffer::WalBuffer;
use crate::wal::disk_space::{DiskSpace, is_full};
use base::fault_injection::{Bug, is_injected};
use netio::{Aligned, FileDone, FileFailure, FileId, FileRequest, FileTraits, Kernel};
use shards::wal::{Lsn, SEGMENT_HEADER_BYTES, SegmentHeader, SegmentKind, retired_bytes};
use std::path::PathBuf;

impl Writer {
    pub(super) fn waits_for_spare(&self, wal: &WalBuffer) -> bool {
        let (Some(current), Some(bytes)) = (&self.current, wal.next_bytes()) else {
            return false;
        };
        let is_synced = !self.is_unsynced && self.full.is_none();
        !current.fits(bytes) && !matches!(self.spare, Spare::Ready(_)) && is_synced
    }

    pub(super) fn adopt_spare_first(&mut self) {
        if self.current.is_none()
            && matches!(self.spare, Spare::Ready(_))
            && self.ending == Ending::No
        {
            self.adopt_spare();
        }
    }

    pub(super) fn adopt_spare(&mut self) {
        let Spare::Ready(segment) = std::mem::replace(&mut self.spare, Spare::None) else {
            unreachable!("checked by the caller")
        };
        self.current = Some(segment);
        self.segments
            .push_back((self.counts.segments, Lsn(self.framed.0 + 1)));
        self.counts.segments += 1;
    }

    pub(super) fn prepare_spare<K: Kernel>(&mut self, kernel: &mut K, wal: &WalBuffer) {
        let fits_next = |current: &Segment| current.fits(wal.next_bytes().unwrap_or(0));
        let is_wanted = |current: &Segment| match self.ending {
            // A frame may be larger than half a segment, and so not fit in one that is nearly
            // empty.
            Ending::No => current.at > current.bytes / 2 || !fits_next(current),
            // The remaining frames need space, even if only the end frame is left.
            Ending::Wanted => !fits_next(current),
            Ending::Written | Ending::Closed => false,
        };
        let wanted = self
            .current
            .as_ref()
            .map_or(self.ending == Ending::No, is_wanted);
        if wanted && matches!(self.spare, Spare::None) {
            let path = self.spare_path();
            kernel.file(
                token(SPARE),
                FileRequest::Create {
                    path,
                    bytes: self.segment_bytes,
                },
            );
            self.spare = Spare::Creating;
        }
    }

    /// Logs a full disk only once, although the operation is retried ten times a second.
    pub(super) fn log_disk_full(&self, failure: &FileFailure) {
        if self.room == DiskSpace::Enough {
            let core = self.identity.stream.core;
            tracing::warn!(
                core,
                %failure,
                "the WAL disk is full: once the current segment fills up, writes are rejected \
                 until space is freed"
            );
        }
    }

    pub(super) fn update_disk_space(&mut self, wal: &mut WalBuffer) {
        let before = self.room;
        self.room = match (&self.spare, &self.current) {
            _ if self.stuck.is_some() => DiskSpace::Full,
            (Spare::Refused | Spare::Removing, Some(current)) => {
                DiskSpace::without_next(current.bytes.saturating_sub(current.at), current.bytes)
            }
            (Spare::Refused | Spare::Removing, None) => DiskSpace::Full,
            // Keep the previous state until the retry has a result.
            (Spare::None | Spare::Creating | Spare::Heading(_), _)
                if self.room != DiskSpace::Enough =>
            {
                self.room
            }
            _ => DiskSpace::Enough,
        };
        if before == DiskSpace::Enough
            && self.room != DiskSpace::Enough
            && let Some(journal) = &mut self.journal
        {
            // The segments need its space more.
            journal.retire();
        }
        if before != DiskSpace::Enough && self.room == DiskSpace::Enough {
            tracing::info!(
                core = self.identity.stream.core,
                "the WAL disk has free space again"
            );
        }
        wal.set_refuses(self.room == DiskSpace::Full);
    }

    pub(super) fn retire<K: Kernel>(&mut self, kernel: &mut K, segment: Segment) {
        let bytes = retired_bytes(segment.at, segment.bytes, segment.align_bytes);
        self.retiring.push_back((segment.file, bytes));
        if self.retiring.len() == 1 {
            kernel.file(
                token(RETIRE),
                FileRequest::Truncate {
                    file: segment.file,
                    bytes,
                },
            );
        }
    }

    pub(super) fn take_spare<K: Kernel>(
        &mut self,
        outcome: Result<FileDone, FileFailure>,
        kernel: &mut K,
        now_ms: u64,
    ) -> Result<(), WriteError> {
        let step = std::mem::replace(&mut self.spare, Spare::None);
        self.spare = match (step, outcome) {
            (Spare::Creating, Ok(FileDone::Opened { file, traits })) => {
                self.head_spare(kernel, file, traits, now_ms)
            }
            (Spare::Heading(segment), Ok(FileDone::Wrote { .. })) => {
                let from = self.spare_path();
                kernel.file(
                    token(SPARE),
                    FileRequest::Rename {
                        from,
                        to: segment.path.clone(),
                    },
                );
                Spare::Naming(segment)
            }
            (Spare::Naming(segment), Ok(_)) => {
                self.next_seq += 1;
                if is_injected(Bug::DirectorySyncForgotten) {
                    Spare::Ready(segment)
                } else {
                    kernel.file(
                        token(SPARE),
                        FileRequest::SyncDirectory {
                            path: self.identity.directory.log(),
                        },
                    );
                    Spare::Publishing(segment)
                }
            }
            (Spare::Publishing(segment), Ok(_)) => Spare::Ready(segment),
            (Spare::Removing, _) => Spare::Refused,
            (Spare::Creating, Err(failure)) if is_full(&failure) => {
                self.log_disk_full(&failure);
                Spare::Refused
            }
            (Spare::Heading(segment) | Spare::Naming(segment), Err(failure))
                if is_full(&failure) =>
            {
                self.log_disk_full(&failure);
                kernel.file(token(IGNORED), FileRequest::Close { file: segment.file });
                kernel.file(
                    token(SPARE),
                    FileRequest::Unlink {
                        path: self.spare_path(),
                    },
                );
                Spare::Removing
            }
            (_, Err(failure)) => return Err(failure.to_string()),
            (_, Ok(done)) => unreachable!("unexpected completion for the next segment: {done:?}"),
        };
        Ok(())
    }

    fn head_spare<K: Kernel>(
        &mut self,
        kernel: &mut K,
        file: FileId,
        traits: FileTraits,
        now_ms: u64,
    ) -> Spare {
        let Identity {
            node,
            stream,
            core_count,
            partitions,
            ..
        } = self.identity.clone();
        let key_number = self.keys.newest().unwrap_or(0);
        let header = SegmentHeader {
            kind: SegmentKind::Log,
            node,
            stream,
            core_count,
            partitions,
            seq: self.next_seq,
            created_ms: now_ms,
            align_bytes: traits.align_bytes,
            key_number,
            nonce_prefix: if key_number == 0 {
                0
            } else {
                kernel.entropy() as u32
            },
            room_bytes: traits.bytes,
        };
        let block = header.to_bytes();
        let (_, seed) = SegmentHeader::read(&block).expect("the header was just encoded");
        let mut buffer = Aligned::with_capacity(SEGMENT_HEADER_BYTES);
        buffer.extend_from_slice(&block);
        kernel.file(
            token(SPARE),
            FileRequest::Write {
                file,
                at: 0,
                buffer,
                sync: true,
            },
        );
        let path = self.identity.directory.segment(stream, self.next_seq);
        Spare::Heading(Segment {
            file,
            path,
            seq: self.next_seq,
            at: SEGMENT_HEADER_BYTES as u64,
            bytes: traits.bytes.max(self.segment_bytes),
            align_bytes: traits.align_bytes,
            seed,
            seal: Encoder::of(&header, &self.keys).expect("the keyring has its newest key"),
        })
    }

    pub(super) fn take_retired<K: Kernel>(
        &mut self,
        outcome: Result<FileDone, FileFailure>,
        kernel: &mut K,
    ) {
        let &(file, _) = self.retiring.front().expect("something is being retired");
        if matches!(outcome, Ok(FileDone::Closed))
            || outcome
                .as_ref()
                .is_err_and(|failure| failure.step == "close")
        {
            self.retiring.pop_front();
            if let Some(&(file, bytes)) = self.retiring.front() {
                kernel.file(token(RETIRE), FileRequest::Truncate { file, bytes });
            } else if self.ending == Ending::Written {
                self.ending = Ending::Closed;
            }
            return;
        }
        if let Err(failure) = outcome {
            // The segment only wastes space. Its contents are still valid.
            tracing::warn!(%failure, "cannot truncate a finished WAL segment");
        }
        kernel.file(token(RETIRE), FileRequest::Close { file });
    }

    fn spare_path(&self) -> PathBuf {
        unfinished(
            &self
                .identity
                .directory
                .segment(self.identity.stream, self.next_seq),
        )
    }
}
