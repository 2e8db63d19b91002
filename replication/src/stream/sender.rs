//! The lanes' tasks on the node that sends the stream.

use super::Stream;
use super::subscribers::Outgoing;
use super::wire::{self, LaneHello, LaneTask, PayloadHeader, Trailer};
use crate::api::handle::lock;
use crate::api::stream::SectionPiece;
use crate::lanes::{Admission, Lane};
use crate::peer::connection::Writer;
use crate::peer::layers::bandwidth::Budget;
use crate::peer::{Connection, PeerError, within};
use crate::runtime::race;
use crate::{CoreInput, SectionRequest};
use futures_util::FutureExt;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

/// How far a core's scan may be ahead of the socket.
const SECTION_PIECES_AHEAD: usize = 8;
const TIMED_BYTES: usize = 64 << 10;

/// What a lane needs to serve a connection.
pub(crate) struct Sender {
    pub(crate) stream: Arc<Stream>,
    pub(crate) sync_budget: Option<Arc<Budget>>,
    /// A receiver that takes longer than this for [`TIMED_BYTES`] of a section is disconnected,
    /// because the scan holds up snapshots and moves.
    pub(crate) piece_timeout: Duration,
}

impl Sender {
    pub(crate) async fn serve(
        self,
        lane: Lane,
        mut connection: Connection,
        admission: Admission,
    ) -> Result<(), PeerError> {
        let hello: LaneHello = connection.reader.receive().await?;
        let ticket = hello.ticket;
        let subscription = lock(&self.stream.state).subscribers.subscription(ticket);
        let ended = admission
            .answer(&mut connection, subscription)
            .await?
            .ended();
        let sent = async {
            match hello.task {
                LaneTask::Payloads(number) => {
                    connection.add_layers(None, hello.compresses);
                    let sent = self.send_payloads(connection, ticket, number).await;
                    // The other lanes' payloads are of no use without these.
                    lock(&self.stream.state).subscribers.remove(ticket);
                    sent
                }
                LaneTask::Sections => {
                    connection.add_layers(self.sync_budget.clone(), hello.compresses);
                    self.send_sections(connection, &lane).await
                }
            }
        };
        race(ended.map(Ok), sent).await
    }

    async fn send_payloads(
        &self,
        connection: Connection,
        ticket: u64,
        lane: u8,
    ) -> Result<(), PeerError> {
        let Connection {
            mut reader,
            mut writer,
            ..
        } = connection;
        let claimed = lock(&self.stream.state)
            .subscribers
            .claim(ticket, lane.into());
        let queue = claimed.ok_or(PeerError::Unexpected)?;
        let payloads = async {
            while let Ok(outgoing) = queue.recv_async().await {
                match outgoing {
                    Outgoing::Payload(queued) => {
                        let trailer = Trailer::Payload(PayloadHeader::of(&queued.payload));
                        wire::send(&mut writer, &queued.payload.payload.bytes, &trailer).await?
                    }
                    Outgoing::AckWanted(sequence) => {
                        wire::send(&mut writer, &[], &Trailer::AckWanted(sequence)).await?
                    }
                }
            }
            Ok(())
        };
        let acknowledgements = async {
            loop {
                let sequence: u64 = reader.receive().await?;
                lock(&self.stream.state)
                    .subscribers
                    .acknowledge(ticket, sequence);
            }
        };
        race(payloads, acknowledgements).await
    }

    async fn send_sections(
        &self,
        mut connection: Connection,
        lane: &Lane,
    ) -> Result<(), PeerError> {
        loop {
            let partitions: Range<u16> = connection.reader.receive().await?;
            for scanned in self.request_scans(partitions, lane)? {
                self.send_section(&mut connection.writer, &scanned).await?;
            }
        }
    }

    fn request_scans(
        &self,
        partitions: Range<u16>,
        lane: &Lane,
    ) -> Result<Vec<flume::Receiver<SectionPiece>>, PeerError> {
        // A core serves its requests in order, and each waits for its connection. Two connections
        // would block each other if two cores had their requests in opposite orders.
        let _order = lock(&self.stream.scan_order);
        let request = |partition| {
            let owners = self.stream.partitions();
            let core = owners.iter().position(|owned| owned.contains(&partition));
            let core = core.ok_or(PeerError::Malformed("no such partition"))?;
            let (pieces, scanned) = flume::bounded(SECTION_PIECES_AHEAD);
            let request = SectionRequest { partition, pieces };
            let _ = self.stream.queues[core].send(CoreInput::Scan(request));
            (lane.wake)(core as u16);
            Ok(scanned)
        };
        partitions.map(request).collect()
    }

    async fn send_section(
        &self,
        writer: &mut Writer,
        scanned: &flume::Receiver<SectionPiece>,
    ) -> Result<(), PeerError> {
        while let SectionPiece::Items(items) =
            scanned.recv_async().await.map_err(|_| PeerError::Closed)?
        {
            let limit = self.piece_timeout * (1 + items.len() / TIMED_BYTES) as u32;
            within(limit, wire::send(writer, &items, &Trailer::Items)).await?;
        }
        let end = Trailer::SectionEnd(self.stream.position().sequence);
        wire::send(writer, &[], &end).await
    }
}
