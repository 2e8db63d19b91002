//! Connections to an independent cluster that has the same peer credentials. The engine defines
//! their messages.
//!
//! Each direction is one zstd stream, so a small message is compressed against the earlier ones.

use super::Network;
use crate::node::Node;
use crate::peer::connection::{Reader, Writer};
use crate::peer::handshake::dial;
use crate::peer::message::Purpose;
use crate::peer::{Connection, PeerError};
use crate::runtime::yield_now;
use futures_util::future::LocalBoxFuture;
use std::cell::{OnceCell, RefCell};
use std::io::Write;
use std::rc::Rc;
use zstd::stream::raw::{DParameter, Decoder, InBuffer, Operation, OutBuffer};
use zstd::stream::write::Encoder;

const LEVEL: i32 = 1;
const WINDOW_LOG: u32 = 17;
/// A message is sent in frames of this much input, between which heartbeats can run.
const CHUNK_BYTES: usize = 128 << 10;
const MESSAGE_BYTES_MAX: usize = 128 << 20;

// The last byte of a frame.
const PLAIN: u8 = 0;
const LAST_CHUNK: u8 = 1;
const CHUNK: u8 = 2;

type Serve = Box<dyn Fn(Network, RegionReader, RegionWriter) -> LocalBoxFuture<'static, ()>>;

/// What the engine has set with [`Network::accept_regions`].
#[derive(Default)]
pub(crate) struct Acceptor {
    serve: OnceCell<Serve>,
    /// The core that owns each partition, also in a replica set without a directory.
    pub(super) cores: RefCell<Vec<u16>>,
}

/// The receiving half of a connection between regions.
pub struct RegionReader(Reader, Option<Decoder<'static>>);

/// The sending half of a connection between regions.
pub struct RegionWriter(Writer, Option<Encoder<'static, Vec<u8>>>);

fn split(connection: Connection) -> (RegionReader, RegionWriter) {
    (
        RegionReader(connection.reader, None),
        RegionWriter(connection.writer, None),
    )
}

impl RegionReader {
    /// The next message. After an error or a cancellation, the connection is unusable.
    pub async fn receive(&mut self) -> Result<Vec<u8>, String> {
        let mut message = Vec::new();
        loop {
            let mut frame = self
                .0
                .receive_bytes()
                .await
                .map_err(|error| error.to_string())?;
            let kind = frame.pop();
            if kind == Some(PLAIN) {
                return Ok(frame);
            }
            decompress(&mut self.1, &frame, &mut message)
                .ok_or("a compressed message is invalid or exceeds the limit")?;
            if kind == Some(LAST_CHUNK) {
                return Ok(message);
            }
        }
    }
}

fn decompress(
    decoder: &mut Option<Decoder<'static>>,
    frame: &[u8],
    message: &mut Vec<u8>,
) -> Option<()> {
    if decoder.is_none() {
        decoder
            .insert(Decoder::new().ok()?)
            .set_parameter(DParameter::WindowLogMax(WINDOW_LOG))
            .ok()?;
    }
    let decoder = decoder.as_mut()?;
    let start = message.len();
    let mut input = InBuffer::around(frame);
    message.reserve(CHUNK_BYTES + 1);
    decoder
        .run(&mut input, &mut OutBuffer::around_pos(message, start))
        .ok()?;
    (input.pos() == frame.len() && message.len() <= MESSAGE_BYTES_MAX.min(start + CHUNK_BYTES))
        .then_some(())
}

fn compress(encoder: &mut Option<Encoder<'static, Vec<u8>>>, chunk: &[u8]) -> Option<Vec<u8>> {
    if encoder.is_none() {
        encoder
            .insert(Encoder::new(Vec::new(), LEVEL).ok()?)
            .window_log(WINDOW_LOG)
            .ok()?;
    }
    let encoder = encoder.as_mut()?;
    encoder
        .write_all(chunk)
        .and_then(|()| encoder.flush())
        .ok()?;
    Some(std::mem::take(encoder.get_mut()))
}

impl RegionWriter {
    /// Sends a short message as it is.
    pub async fn send(&mut self, message: &[u8]) -> Result<(), String> {
        self.0
            .send_bytes(&[message, &[PLAIN]].concat())
            .await
            .map_err(|error| error.to_string())
    }

    /// Sends a message compressed, and returns its size.
    pub async fn send_compressed(&mut self, message: &[u8]) -> Result<usize, String> {
        if message.is_empty() {
            return self.send(message).await.map(|()| 0);
        }
        let mut chunks = message.chunks(CHUNK_BYTES);
        let mut bytes = 0;
        while let Some(chunk) = chunks.next() {
            let mut frame = compress(&mut self.1, chunk).ok_or("cannot compress a message")?;
            frame.push(if chunks.len() == 0 { LAST_CHUNK } else { CHUNK });
            bytes += frame.len();
            self.0
                .send_bytes(&frame)
                .await
                .map_err(|error| error.to_string())?;
            yield_now().await;
        }
        Ok(bytes)
    }
}

impl Network {
    /// Connects to the peer port of a node in another cluster.
    pub async fn dial_region(&self, address: &str) -> Result<(RegionReader, RegionWriter), String> {
        dial(&self.0, address, address, None, Purpose::Region)
            .await
            .map(|(connection, _)| split(connection))
            .map_err(|error| error.to_string())
    }

    /// Sets the task for connections from other clusters, and the core of each partition for its
    /// calls.
    pub fn accept_regions(&self, cores: Vec<u16>, serve: Serve) {
        self.0.groups.regions.cores.replace(cores);
        self.0.groups.regions.serve.get_or_init(|| serve);
    }
}

pub(crate) async fn serve(node: &Rc<Node>, connection: Connection) -> Result<(), PeerError> {
    let _permit = node
        .tunnels
        .try_acquire()
        .map_err(|_| PeerError::Overloaded)?;
    let serve = node.groups.regions.serve.get().ok_or(PeerError::Closed)?;
    let (reader, writer) = split(connection);
    serve(Network(node.clone()), reader, writer).await;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chunks_round_trip_and_refer_to_earlier_ones() {
        let noise: Vec<u8> = (0..CHUNK_BYTES as u32 / 4)
            .flat_map(|number| crc32c::crc32c(&number.to_be_bytes()).to_le_bytes())
            .collect();
        let mut encoder = None;
        let mut decoder = None;
        let mut sizes = Vec::new();
        for chunk in [&noise[..300], &noise[..300], &noise, &noise[..1], &noise] {
            let frame = compress(&mut encoder, chunk).unwrap();
            let mut message = Vec::new();
            decompress(&mut decoder, &frame, &mut message).unwrap();
            assert!(message == chunk);
            sizes.push(frame.len());
        }
        assert!(sizes[1] < sizes[0] / 4, "{sizes:?}");
    }

    #[test]
    fn invalid_and_oversized_chunks_are_refused() {
        let mut wide_window = Encoder::new(Vec::new(), LEVEL).unwrap();
        wide_window.window_log(WINDOW_LOG + 1).unwrap();
        for frame in [
            vec![7; 40],
            compress(&mut None, &vec![0; CHUNK_BYTES + 1]).unwrap(),
            compress(&mut Some(wide_window), &[0; 9]).unwrap(),
        ] {
            assert_eq!(decompress(&mut None, &frame, &mut Vec::new()), None);
        }
    }
}
