//! The log format: superseded entries, gaps, torn tails and damage.

use super::batch::{Assembler, Splitter};
use super::record::{
    Body, Checkpoint, Command, Entry, HardState, Membership, Position, Record, StoredSnapshot, Vote,
};
use super::segment::{NewSegment, SegmentWriter, file_name};
use super::state::LogState;
use crate::host::disk::HostDisk;
use crate::{Batch, Config, Election, Error, LOG_DIR, MemberId, Payload, PlainCodec, offline};
use futures_util::FutureExt;
use shards::wal::Lsn;
use std::fs;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::Arc;

const BLOCK: usize = 4096;

fn payload(text: &str) -> Payload {
    Payload {
        core: 1,
        slots: 2..3,
        first_lsn: Lsn(4),
        last_lsn: Lsn(5),
        clock_ms: 6,
        bytes: text.into(),
    }
}

fn fragments(splitter: &mut Splitter, batch: Vec<Payload>, capacity: usize) -> Vec<Body> {
    splitter.start(batch);
    let next = || {
        (!splitter.is_idle())
            .then(|| Body::Command(Command::Fragment(splitter.next(capacity, 9).into())))
    };
    std::iter::from_fn(next).collect()
}

fn entries(term: u64, first: u64, bodies: Vec<Body>) -> impl Iterator<Item = Entry> {
    (first..).zip(bodies).map(move |(index, body)| Entry {
        position: Position { term, index },
        body,
    })
}

/// A log of two segments with every kind of record. It commits the payloads "first" and "second".
struct Sample(PathBuf);

impl Sample {
    fn new(name: &str) -> Sample {
        let sample = Sample(
            std::env::temp_dir().join(format!("corewheel-raft-{name}-{}", std::process::id())),
        );
        fs::create_dir_all(sample.0.join(LOG_DIR)).unwrap();
        sample.write().now_or_never().unwrap().unwrap();
        sample
    }

    async fn write(&self) -> Result<(), Error> {
        let id = MemberId(7);
        let position = Position { term: 1, index: 1 };
        let dir = self.0.join(LOG_DIR);
        let mut info = Config::new(PathBuf::new(), 1, "node-a:7379".into()).node;
        info.tags.insert("zone".into(), "a".into());
        let membership = Membership {
            voters: vec![[id].into()],
            nodes: [(id, info)].into(),
        };
        let checkpoint = Checkpoint {
            position,
            membership: Rc::new(membership.clone()),
            membership_position: position,
            ..Default::default()
        };
        let vote = Vote {
            term: 3,
            candidate: id,
            elected: true,
        };
        let snapshot = StoredSnapshot {
            checkpoint,
            end_index: 1,
            dir: None,
        };
        let election = Election {
            term: 2,
            leader: id,
            peer_address: "node-a:7379".into(),
            time_ms: 8,
            transferred: false,
        };
        let new = |number, first_frame| NewSegment {
            id,
            number,
            first_frame,
            preallocate: 0,
            time_ms: 1,
            random: 0,
        };

        let mut state = LogState::default();
        let mut splitter = Splitter::default();
        let mut writer = SegmentWriter::create(
            &HostDisk::default(),
            &PlainCodec,
            &dir,
            new(1, 0),
            &state.preamble(),
        )
        .await?;
        let mut bodies = vec![Body::Blank, Body::Command(Command::Elected(election))];
        bodies.extend(
            ["first", "superseded"]
                .into_iter()
                .flat_map(|text| fragments(&mut splitter, vec![payload(text)], 3)),
        );
        let mut records = vec![Record::State(Box::new(HardState {
            id,
            cluster: Some([1; 32]),
            vote,
            snapshot,
        }))];
        records.extend(entries(2, 2, bodies).map(Record::Entry));
        records
            .iter()
            .for_each(|record| state.apply(record).unwrap());
        writer.append(&records, 2, async |_, _| Ok(())).await?;

        let mut writer = SegmentWriter::create(
            &HostDisk::default(),
            &PlainCodec,
            &dir,
            new(2, 2),
            &state.preamble(),
        )
        .await?;
        // The truncation leaves one fragment of "superseded".
        let mut records = vec![
            Record::Truncate(Box::new(state.checkpoint(6).unwrap())),
            Record::Commit(5),
        ];
        let mut bodies = vec![
            Body::Blank,
            Body::Membership(membership),
            Body::Command(Command::Digest { time_ms: 10 }),
        ];
        let mut splitter = Splitter::default();
        bodies.extend(
            ["second", "uncommitted"]
                .into_iter()
                .flat_map(|text| fragments(&mut splitter, vec![payload(text)], 99)),
        );
        records.extend(entries(3, 7, bodies).map(Record::Entry));
        writer.append(&records, 3, async |_, _| Ok(())).await?;
        writer
            .append(&vec![Record::Commit(10)], 4, async |_, _| Ok(()))
            .await
            .map(drop)
    }

    fn segment(&self, number: u64) -> PathBuf {
        self.0.join(LOG_DIR).join(file_name(number))
    }

    /// Replays the log while one segment is altered.
    fn replay_altered(
        &self,
        number: u64,
        alter: impl FnOnce(&mut Vec<u8>),
    ) -> Result<Vec<Payload>, Error> {
        let original = fs::read(self.segment(number)).unwrap();
        let mut altered = original.clone();
        alter(&mut altered);
        fs::write(self.segment(number), altered).unwrap();
        let replayed = replay(&self.0);
        fs::write(self.segment(number), original).unwrap();
        replayed
    }
}

impl Drop for Sample {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}

fn replay(dir: &Path) -> Result<Vec<Payload>, Error> {
    let mut payloads = Vec::new();
    offline::Log::open(dir, Arc::new(PlainCodec))?.replay(None, &mut |batch: Batch| {
        payloads.extend(batch.payloads);
        ControlFlow::Continue(())
    })?;
    Ok(payloads)
}

/// The fixture is the output of [`Sample`] in format 3. It must stay readable.
#[test]
fn a_new_log_and_the_fixture_replay_only_committed_batches() {
    let sample = Sample::new("fixture");
    let fixture = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/format-3");
    for dir in [&sample.0, &fixture] {
        assert_eq!(replay(dir).unwrap(), [payload("first"), payload("second")]);
        let summary = offline::Log::open(dir, Arc::new(PlainCodec))
            .unwrap()
            .summary();
        assert_eq!(
            (
                summary.id,
                summary.term,
                summary.commit_index,
                summary.last_index
            ),
            (MemberId(7), 3, 10, 11)
        );
        assert_eq!(
            (
                &*summary.members[0].1.tags["zone"],
                summary.members[0].1.priority
            ),
            ("a", 100)
        );
    }
}

#[test]
fn only_the_last_frame_may_be_incomplete() {
    let sample = Sample::new("damage");
    for offset in 0..70 {
        assert_eq!(
            sample
                .replay_altered(2, |bytes| bytes[3 * BLOCK + offset] ^= 1)
                .unwrap(),
            [payload("first")]
        );
        assert_eq!(
            sample
                .replay_altered(2, |bytes| bytes.truncate(3 * BLOCK + offset))
                .unwrap(),
            [payload("first")]
        );
        for (number, block) in [(1, 1), (1, 2), (2, 1), (2, 2)] {
            let error = sample
                .replay_altered(number, |bytes| bytes[block * BLOCK + offset] ^= 1)
                .unwrap_err()
                .to_string();
            assert!(
                error.contains(&format!("{} at byte {}", file_name(number), block * BLOCK)),
                "{error}"
            );
        }
    }
    for length in [0, 100, BLOCK, 2 * BLOCK] {
        std::assert_matches!(
            sample.replay_altered(1, |bytes| bytes.truncate(length)),
            Err(Error::Unreadable { .. })
        );
    }
    fs::remove_file(sample.segment(1)).unwrap();
    assert!(
        replay(&sample.0)
            .unwrap_err()
            .to_string()
            .contains("an earlier segment is missing")
    );
}

#[test]
fn batches_survive_every_fragment_size_and_end_at_a_gap() {
    let batch = vec![
        payload("abc"),
        payload(""),
        payload(&"defg".repeat(40)),
        payload("h"),
    ];
    for capacity in 1..400 {
        let mut splitter = Splitter::default();
        let [whole, mut broken, later] =
            [(); 3].map(|()| fragments(&mut splitter, batch.clone(), capacity));
        broken.pop();
        let mut assembler = Assembler::new(Checkpoint::default());
        let mut state = LogState::default();
        let mut batches = Vec::new();
        for entry in entries(2, 1, [vec![Body::Blank], whole, broken, later].concat()) {
            batches.extend(assembler.push(&entry));
            state.apply(&Record::Entry(entry)).unwrap();
            state.commit = state.last_index();
            assert_eq!(state.last_boundary(), batches.last().unwrap().index);
            assert_eq!(state.committed(), state.tail);
        }
        assert_eq!(
            batches
                .into_iter()
                .flat_map(|batch| batch.payloads)
                .collect::<Vec<_>>(),
            batch
        );
    }
}
