//! Atomic groups of WAL entries: a single-shard transaction, or one shard's part of a cross-shard
//! one.
//!
//! A group lies within one frame, and all its entries but the last have a continuation flag.
//! Changes to a transferred shard are recorded in a [`WalBuffer::transcript`], which the owner
//! appends when the shard returns.

use super::{Payload, WalBuffer};
use base::request::DbKey;
use shards::Shard;
use shards::command::{COMMANDS_BY_NUMBER, Resolved, keys_of, resolve};
use shards::system::{SYSTEM_DB, SYSTEM_PARTITION};
use shards::wal::{Body, Entry, appended, end_group};

/// A group that is being appended.
#[derive(Debug, Default)]
pub(super) struct Group {
    /// The offset of the group's newest entry in the open frame.
    last_at: Option<usize>,
    /// The frame's byte and entry counts when the group began.
    from: (usize, u32),
    /// The timestamp of the last entry before the group.
    clock_ms: u64,
}

impl Group {
    /// Records the offset of the group's newest entry.
    pub(super) fn note(&mut self, at: usize) {
        self.last_at = Some(at);
    }
}

impl WalBuffer {
    /// Starts an atomic group, which lasts until [`WalBuffer::end_group`].
    pub fn begin_group(&mut self) {
        assert!(self.group.is_none(), "groups do not nest");
        let Payload { bytes, count, .. } = &self.filling;
        self.group = Some(Group {
            last_at: None,
            from: (bytes.len(), *count),
            clock_ms: self.clock_ms,
        });
    }

    /// Starts a group unless one is open. Returns whether the caller must end it.
    pub fn join_group(&mut self) -> bool {
        self.group.is_none().then(|| self.begin_group()).is_some()
    }

    /// Appends a system record, or its deletion, to the open group. It is logged at every
    /// durability level.
    pub fn store_system_record(&mut self, name: &[u8], value: Option<&[u8]>, now: u64) {
        self.append(
            SYSTEM_PARTITION.0,
            SYSTEM_DB,
            now,
            Body::Store {
                key: name,
                record: value,
            },
            false,
        );
    }

    /// Ends the open group.
    pub fn end_group(&mut self) {
        let group = self.group.take().expect("a group is open");
        if let Some(at) = group.last_at {
            end_group(at, &mut self.filling.bytes);
            self.close_if_large();
        }
    }

    /// A buffer for changes to this core's keys made on another core. It has the same policy and
    /// one group, and never waits for I/O.
    pub fn transcript(&self) -> WalBuffer {
        let mut transcript = WalBuffer {
            refuses: self.refuses,
            group: Some(Group::default()),
            ..WalBuffer::default()
        };
        transcript.policy = self.policy.clone();
        transcript.mixed = self.mixed;
        transcript.is_replicated = self.is_replicated;
        transcript.is_raft = self.is_raft;
        transcript.is_snapshotting = self.is_snapshotting;
        transcript.gaps = self.gaps.clone();
        transcript.command_bytes_max = self.command_bytes_max;
        transcript.open = self.open;
        // The other core must not use a timestamp earlier than the last one logged, or replay could
        // give a different result.
        transcript.clock_ms = self.clock_ms;
        transcript.decide();
        transcript
    }

    /// Makes all transcripts of one transaction refuse writes if one does. Cores learn of a full
    /// disk at different times, and a script must not be refused on one shard after it has written
    /// to another.
    pub fn share_write_error(mut transcripts: Vec<&mut WalBuffer>) {
        if let Some(is_replicated) = transcripts
            .iter()
            .find(|transcript| transcript.refuses)
            .map(|transcript| transcript.is_replicated)
        {
            transcripts.iter_mut().for_each(|transcript| {
                transcript.refuses = true;
                transcript.is_replicated = is_replicated;
            });
        }
    }

    /// Moves the open group out of this buffer into a transcript, which continues it.
    pub fn detach_group(&mut self) -> WalBuffer {
        let group = self.group.take().expect("a group is open");
        let mut transcript = self.transcript();
        let (bytes_before, count_before) = group.from;
        let filling = &mut self.filling;
        if filling.count == count_before {
            return transcript;
        }
        transcript.filling = Payload {
            count: filling.count - count_before,
            ..std::mem::take(filling)
        };
        filling.bytes = transcript.filling.bytes[..bytes_before].to_vec();
        transcript.filling.bytes.drain(..bytes_before);
        transcript.group = Some(Group {
            last_at: group.last_at.map(|at| at - bytes_before),
            ..Group::default()
        });
        transcript.last = self.last;
        transcript.clock_ms = self.clock_ms;
        self.last.0 -= u64::from(transcript.filling.count);
        self.clock_ms = group.clock_ms;
        self.expiry.settled_ms = 0;
        if count_before == 0 {
            self.ages.pop_back();
        } else {
            let Payload {
                first,
                clock_ms,
                since,
                ..
            } = transcript.filling;
            filling.count = count_before;
            filling.first = first;
            filling.clock_ms = clock_ms;
            filling.since = since;
        }
        transcript
    }

    /// Makes [`WalBuffer::take_entries`] leave the entries that this transcript has now.
    pub fn keep_entries(&mut self) {
        self.group = None;
        self.begin_group();
    }

    /// Empties this transcript for a rollback, and returns what it held. Keys that were found
    /// expired stay so, and their expiry must still become durable.
    pub fn take_entries(&mut self) -> WalBuffer {
        let has_kept_entries = self.group.as_ref().is_some_and(|group| group.from.1 > 0);
        if has_kept_entries {
            let taken = self.detach_group();
            self.begin_group();
            return taken;
        }
        let mut empty = self.transcript();
        empty.expiry = std::mem::take(&mut self.expiry);
        empty.expiry.settled_ms = 0;
        std::mem::replace(self, empty)
    }

    /// The keys that this transcript records as evicted.
    pub fn evicted(&self) -> Vec<DbKey> {
        let Payload {
            bytes,
            count,
            clock_ms,
            ..
        } = &self.filling;
        let entries = appended(bytes, *count, *clock_ms)
            .map(|entry| entry.expect("this process encoded the entry"));
        entries
            .filter_map(|entry| {
                if let (
                    _,
                    Entry {
                        db,
                        body: Body::Evict { key },
                        ..
                    },
                ) = entry
                {
                    Some((db, key.into()))
                } else {
                    None
                }
            })
            .collect()
    }

    /// Whether the transcript is empty.
    pub fn is_blank(&self) -> bool {
        self.filling.count == 0
    }

    /// Appends a transcript's entries to this core's WAL.
    pub fn append_transcript(&mut self, shard: &Shard, transcript: WalBuffer) {
        self.adopt_expiry(&transcript);
        let Payload {
            bytes,
            count,
            clock_ms,
            ..
        } = transcript.filling;
        let mut keys = Vec::<DbKey>::new();
        let mut is_everything = false;
        let mut spans = Vec::new();
        for (nth, entry) in (1..).zip(appended(&bytes, count, clock_ms)) {
            let (_, entry) = entry.expect("this process encoded the entry");
            self.append(
                entry.partition,
                entry.db,
                entry.clock_ms,
                entry.body,
                nth < count,
            );
            match entry.body {
                Body::Command(arguments) => {
                    let args = arguments.spans(&mut spans);
                    let Resolved::Command(number) = resolve(args) else {
                        unreachable!("only commands are logged")
                    };
                    let before = keys.len();
                    let named = keys_of(COMMANDS_BY_NUMBER[usize::from(number)], args);
                    keys.extend(named.map(|index| (entry.db, Box::from(args.get(index)))));
                    is_everything |= keys.len() == before;
                }
                Body::Store { key, .. } | Body::Evict { key } => keys.push((entry.db, key.into())),
                Body::Tick | Body::Cut(_) | Body::StoreChange { .. } => {}
            }
        }
        if is_everything {
            self.fresh_all = self.last;
        }
        keys.iter()
            .for_each(|(_, key)| self.note_key(&shard.key(key)));
        self.close_if_large();
    }
}
