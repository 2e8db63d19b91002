//! The second pass over the WALs: reads those that cover a core's partitions, and has their entries
//! [applied](super::apply).
//!
//! The WALs of one generation are independent, except where an entry waits for a
//! [handover](super::handovers). The core then continues with another of them.

use super::apply::{Applier, Replay, Replayer, failed_entry};
use super::coordination::{Decision, RecoveryState};
use super::error::{DamageKind, Loss, RecoveryError};
use super::log_scan::{Reader, ScanResult};
use super::slices::load_slice;
use crate::codec::DecodeError;
use crate::wal::scanner::WalScanner;
use base::slot_map::{CoreId, SlotMap};
use shards::key::PARTITION_COUNT;
use shards::wal::{Generation, Lsn, Manifest};
use std::cell::Cell;
use std::future::poll_fn;
use std::ops::Range;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::Poll;

/// The part of the data that one core recovers.
pub(crate) struct ReplayScope {
    /// The partitions this core owns now.
    pub(crate) partitions: Range<u16>,
    /// For each partition, the first WAL position that the snapshot does not include.
    as_of: Arc<[(Generation, Lsn)]>,
    /// This core and the number of cores, if the others replay the other partitions meanwhile.
    team: Option<(CoreId, u16)>,
}

/// The segment and LSN of the entry at which a WAL's replay has paused.
type Pause = Rc<Cell<Option<(u64, Lsn)>>>;

/// The replay of one WAL. Its result is the newest timestamp seen.
struct Running<'a> {
    stream: &'a ScanResult,
    future: Pin<Box<dyn Future<Output = Result<u64, RecoveryError>> + 'a>>,
    pause: Pause,
}

impl Running<'_> {
    /// Replays until the WAL ends, or until an entry waits for a handover (`None`).
    async fn resume(&mut self) -> Result<Option<u64>, RecoveryError> {
        self.pause.set(None);
        poll_fn(|cx| match self.future.as_mut().poll(cx) {
            Poll::Ready(result) => Poll::Ready(result.map(Some)),
            Poll::Pending if self.pause.get().is_some() => Poll::Ready(Ok(None)),
            Poll::Pending => Poll::Pending,
        })
        .await
    }

    fn missing_counterpart(&self, reader: &Reader) -> RecoveryError {
        let (seq, lsn) = self.pause.get().expect("the replay has paused");
        let why = "the other entry of a rename or copy is missing";
        let error = DecodeError::Damaged(failed_entry(lsn, why.into()));
        reader
            .unopened(self.stream.id, seq, &error)
            .with_kind(DamageKind::FailedEntry)
    }
}

impl ReplayScope {
    /// The scope for `partitions` alone, on top of the snapshot `base`. A key that is renamed from
    /// another partition ends up missing.
    pub(crate) fn new(partitions: Range<u16>, base: Option<&Manifest>) -> ReplayScope {
        let mut as_of = vec![(Generation(0), Lsn(0)); usize::from(PARTITION_COUNT)];
        for section in base.iter().flat_map(|base| &base.sections) {
            as_of[usize::from(section.partition)] = section.as_of;
        }
        ReplayScope {
            partitions,
            as_of: as_of.into(),
            team: None,
        }
    }

    /// The scope of one core, when all replay at the same time.
    pub(crate) fn of_core(me: CoreId, placement: SlotMap, base: Option<&Manifest>) -> ReplayScope {
        ReplayScope {
            team: Some((me, placement.core_count())),
            ..ReplayScope::new(placement.partitions_of(me), base)
        }
    }

    /// Replays every WAL that covers this core's partitions. Returns the newest timestamp seen.
    pub(crate) async fn apply(
        &self,
        reader: &Reader,
        decision: &Arc<Decision>,
        loading: &RecoveryState,
    ) -> Result<u64, RecoveryError> {
        let (handovers, all_partitions) = match self.team {
            Some(_) => (decision.handovers.clone(), 0..PARTITION_COUNT),
            None => (Arc::default(), self.partitions.clone()),
        };
        let replay = Rc::new(Replay {
            decision: decision.clone(),
            as_of: self.as_of.clone(),
            handovers,
            all_partitions,
            lacks_values: Cell::new(false),
        });
        let mut clock_ms = 0;
        let generations = decision
            .streams
            .chunk_by(|one, other| one.id.generation == other.id.generation);
        for streams in generations {
            let newest_ms = self.apply_generation(reader, &replay, streams, loading);
            clock_ms = clock_ms.max(newest_ms.await?);
        }
        replay.handovers.finish();
        Ok(clock_ms)
    }

    async fn apply_generation(
        &self,
        reader: &Reader,
        replay: &Rc<Replay>,
        streams: &[ScanResult],
        loading: &RecoveryState,
    ) -> Result<u64, RecoveryError> {
        let begin = |stream| {
            let pause = Pause::default();
            let future = self.apply_stream(reader, replay, stream, loading, pause.clone());
            Running {
                stream,
                future: Box::pin(future),
                pause,
            }
        };
        let mine = streams
            .iter()
            .filter(|stream| stream.overlaps(&self.partitions));
        let mut unfinished: Vec<Running<'_>> = mine.map(begin).collect();
        let (me, core_count) = self.team.unwrap_or((CoreId(0), 1));
        let handovers = &replay.handovers;
        let mut clock_ms = 0;
        loop {
            let version = handovers.version();
            for mut running in std::mem::take(&mut unfinished) {
                match running.resume().await? {
                    Some(newest_ms) => clock_ms = clock_ms.max(newest_ms),
                    None => unfinished.push(running),
                }
            }
            let Some(waiting) = unfinished.first() else {
                return Ok(clock_ms);
            };
            while handovers.version() == version {
                if let Some(refusal) = loading.refusal() {
                    return Err(refusal);
                }
                if handovers.is_deadlocked(me, version, core_count) {
                    return Err(waiting.missing_counterpart(reader));
                }
                reader.ctx.sleep().await;
            }
        }
    }

    async fn apply_stream(
        &self,
        reader: &Reader,
        replay: &Rc<Replay>,
        stream: &ScanResult,
        loading: &RecoveryState,
        pause: Pause,
    ) -> Result<u64, RecoveryError> {
        let partitions = self.partitions.start.max(stream.partitions.start)
            ..self.partitions.end.min(stream.partitions.end);
        let mut applying: Option<(Replayer, WalScanner)> = None;
        for segment in &stream.segments {
            let mut reading = reader.open(stream.id, *segment).await?;
            let header = reading.header.clone();
            let seed = reading.seed;
            let decoder = reading.decoder.take();
            let (mut current, mut scanner) = match applying.take() {
                None => (
                    Replayer::new(replay, stream.id, partitions.clone(), reading.is_version_1),
                    WalScanner::starting_at(stream.from, &header, seed, decoder),
                ),
                Some((applying, mut scanner)) => {
                    let step = move |applier: &mut Applier<'_>| {
                        (
                            scanner.begin_segment(&header, seed, decoder, applier),
                            scanner,
                        )
                    };
                    applying.run(reader, step).await
                }
            };
            while let Some((mut bytes, mut from)) = reading.next().await? {
                while from < bytes.len() && current.wants_input() {
                    let step = move |Applier { replayer, shard }: &mut Applier<'_>| {
                        let (fed, len) = load_slice(&bytes[from..], shard, |piece, shard| {
                            scanner.feed(piece, &mut Applier { replayer, shard })
                        });
                        (fed, (scanner, bytes, from + len))
                    };
                    (current, (scanner, bytes, from)) = current.run(reader, step).await;
                    current = clear_backlog(current, reader, *segment, &pause).await;
                    current.publish(loading);
                }
                reading.chunks.recycle(bytes);
                if !current.wants_input() {
                    break;
                }
            }
            current.check(reader, *segment)?;
            let is_over = current.next >= current.end;
            applying = Some((current, scanner));
            if is_over {
                break;
            }
        }
        let Some((applying, scanner)) = applying else {
            return Ok(0);
        };
        let last = stream
            .segments
            .last()
            .expect("a required WAL has a segment");
        let (applying, ()) = applying
            .run(reader, move |applier| {
                (scanner.finish(Lsn(0), None, applier).tail.map(drop), ())
            })
            .await;
        let mut applying = clear_backlog(applying, reader, *last, &pause).await;
        applying.publish(loading);
        applying.check(reader, *last)?;
        if applying.next < applying.end && applying.end > stream.replay_from {
            let loss = Loss {
                stream: stream.id,
                from: applying.next,
                known: Lsn(applying.end.0 - 1),
            };
            let file = reader.directory.segment(stream.id, *last);
            return Err(RecoveryError::lost(
                reader.directory.root(),
                file,
                0,
                "the file changed during recovery",
                loss,
            ));
        }
        Ok(applying.clock_ms)
    }
}

/// Pauses until the entries that wait for a handover are applied.
async fn clear_backlog(
    mut replayer: Replayer,
    reader: &Reader,
    segment: u64,
    pause: &Pause,
) -> Replayer {
    while let Some(lsn) = replayer.waiting_at() {
        pause.set(Some((segment, lsn)));
        poll_fn(|_| match pause.get() {
            Some(_) => Poll::Pending,
            None => Poll::Ready(()),
        })
        .await;
        let step = |applier: &mut Applier<'_>| (applier.apply_backlog(), ());
        (replayer, ()) = replayer.run(reader, step).await;
    }
    replayer
}
