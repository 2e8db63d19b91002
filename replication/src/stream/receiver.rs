//! The lanes' tasks on a node that receives the stream.

use super::Stream;
use super::wire::{self, LaneHello, LaneTask, Offer, Trailer};
use crate::StreamInput;
use crate::lanes::{Lane, Lanes, Route, lane_of};
use crate::peer::{Connection, PeerError};
use crate::runtime::{Signal, race, sleep};
use futures_util::future::{select_all, try_join_all};
use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;

/// The least time between two acknowledgements that the sender has not asked for.
const ACK_INTERVAL: Duration = Duration::from_millis(100);

/// Each request of a full sync costs a round trip, but the core must retain the writes to all its
/// partitions. It therefore asks for as many as add up to about this size.
const REQUEST_BYTES: usize = 8 << 20;
const SECTIONS_PER_REQUEST_MAX: u16 = 32;

/// What the tasks of one subscription share.
#[derive(Clone)]
struct Link {
    stream: Arc<Stream>,
    source: Route,
    ticket: u64,
}

/// An accepted subscription. Once it is dropped, nothing more reaches the cores.
pub(crate) struct Receiver<'a> {
    link: Link,
    lanes: &'a Lanes,
    lane_count: u8,
}

impl Drop for Receiver<'_> {
    fn drop(&mut self) {
        self.link.stream.stop_receiving();
    }
}

impl<'a> Receiver<'a> {
    /// The cores must be empty, unless the copy is whole.
    pub(crate) fn start(
        stream: &Arc<Stream>,
        lanes: &'a Lanes,
        source: Route,
        term: u64,
        offer: Offer,
    ) -> Result<Receiver<'a>, PeerError> {
        stream.start_receiving(term, offer)?;
        Ok(Receiver {
            link: Link {
                stream: stream.clone(),
                source,
                ticket: offer.ticket,
            },
            lanes,
            lane_count: offer.lane_count,
        })
    }

    /// Receives payloads until a lane fails.
    pub(crate) async fn receive_payloads(&self) -> PeerError {
        let tasks = (0..self.lane_count).map(|number| {
            let link = self.link.clone();
            let task = move |lane| link.receive_payloads(lane, number);
            self.lanes.run(number.into(), task)
        });
        let (outcome, ..) = select_all(tasks).await;
        outcome.err().unwrap_or(PeerError::Closed)
    }

    /// Loads every partition while the payloads arrive, and makes the copy whole.
    pub(crate) async fn receive_full_sync(&self) -> Result<(), PeerError> {
        let Link { stream, ticket, .. } = &self.link;
        let tasks = (0..stream.core_count()).map(|core| {
            let link = self.link.clone();
            let task = move |lane| link.receive_sections(lane, core);
            self.lanes.run(lane_of(core), task)
        });
        // The sections are from different moments. The cuts up to the last of them even that out.
        let newest = try_join_all(tasks).await?.into_iter().max().unwrap_or(0);
        self.wait_for(newest).await?;
        wake(&self.lanes.own, stream.finish_full_sync(*ticket)?);
        Ok(())
    }

    /// Waits until the cut with this sequence number has arrived.
    pub(crate) async fn wait_for(&self, sequence: u64) -> Result<(), PeerError> {
        let Link { stream, ticket, .. } = &self.link;
        stream.wait_for_received(*ticket, sequence).await
    }
}

fn wake(lane: &Lane, cores: Vec<u16>) {
    cores.into_iter().for_each(&*lane.wake);
}

impl Link {
    async fn dial(&self, lane: &Lane, number: u8, task: LaneTask) -> Result<Connection, PeerError> {
        let source = &self.source;
        let hello = LaneHello {
            ticket: self.ticket,
            task,
            compresses: source.is_in_other_region,
        };
        source.dial(lane, number, &hello).await
    }

    async fn receive_payloads(self, lane: Lane, number: u8) -> Result<(), PeerError> {
        let Connection {
            mut reader,
            mut writer,
            ..
        } = self.dial(&lane, number, LaneTask::Payloads(number)).await?;
        let Link { stream, ticket, .. } = self;
        let wanted = Cell::new(0);
        let wanted_changed = Signal::default();
        let payloads = async {
            loop {
                stream.wait_for_window(ticket, Some(number.into())).await?;
                match wire::receive(&mut reader).await? {
                    (bytes, Trailer::Payload(header)) => {
                        let cores = stream.receive(ticket, number.into(), header.with(bytes))?;
                        wake(&lane, cores);
                    }
                    (_, Trailer::AckWanted(sequence)) => {
                        wanted.set(sequence);
                        wanted_changed.notify();
                    }
                    _ => return Err(PeerError::Unexpected),
                }
            }
        };
        if number != 0 {
            return payloads.await;
        }
        let acknowledgements = async {
            let mut acknowledged = None;
            loop {
                let applied = stream.wait_for_applied(ticket, acknowledged).await?;
                writer.send(&applied).await?;
                acknowledged = Some(applied);
                let is_awaited = wanted_changed.wait_until(|| wanted.get() > applied);
                race(is_awaited, sleep(ACK_INTERVAL)).await;
            }
        };
        race(payloads, acknowledgements).await
    }

    /// Returns the sequence number that the last section needs.
    async fn receive_sections(self, lane: Lane, core: u16) -> Result<u64, PeerError> {
        let number = lane_of(core) as u8;
        let mut connection = self.dial(&lane, number, LaneTask::Sections).await?;
        let Link { stream, ticket, .. } = self;
        let deliver = |input| {
            let cores = stream.deliver(ticket, core, input);
            cores.map(|cores| wake(&lane, cores))
        };
        let mut newest = 0;
        let mut missing = stream.partitions()[usize::from(core)].clone();
        let mut count = 1;
        while !missing.is_empty() {
            let requested = missing.start..missing.end.min(missing.start + count);
            missing.start = requested.end;
            deliver(StreamInput::BeginSections(requested.clone()))?;
            connection.writer.send(&requested).await?;
            let mut bytes = 0;
            for _ in requested {
                newest = loop {
                    stream.wait_for_window(ticket, None).await?;
                    match wire::receive(&mut connection.reader).await? {
                        (items, Trailer::Items) => {
                            bytes += items.len();
                            deliver(StreamInput::SectionItems(items))?
                        }
                        (_, Trailer::SectionEnd(sequence)) => break sequence,
                        _ => return Err(PeerError::Unexpected),
                    }
                };
                deliver(StreamInput::EndSection)?;
            }
            count = if bytes < REQUEST_BYTES {
                (count * 2).min(SECTIONS_PER_REQUEST_MAX)
            } else {
                count.div_ceil(2)
            };
        }
        Ok(newest)
    }
}
