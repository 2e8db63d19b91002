//! The lowest layer: frames on a byte stream, each after its length as a little-endian `u32`.

use super::{Frame, Layer, Stack, Transfer};
use crate::peer::PeerError;
use crate::platform::Socket;
use std::io::IoSlice;
use std::rc::Rc;
use tokio::io::{AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader, ReadHalf, WriteHalf};
use tokio::sync::Mutex;

const BUFFER_BYTES: usize = 16 << 10;
/// A frame's buffer is at most this much larger than what has arrived.
const READ_AHEAD_BYTES: usize = 1 << 20;

struct Transport {
    incoming: Mutex<BufReader<ReadHalf<Box<dyn Socket>>>>,
    outgoing: Mutex<WriteHalf<Box<dyn Socket>>>,
}

pub(in crate::peer) fn over(socket: Box<dyn Socket>) -> Stack {
    let (read, write) = tokio::io::split(socket);
    Rc::new(Transport {
        incoming: Mutex::new(BufReader::with_capacity(BUFFER_BYTES, read)),
        outgoing: Mutex::new(write),
    })
}

impl Layer for Transport {
    fn send<'a>(&'a self, frame: Frame<'a>) -> Transfer<'a, ()> {
        Box::pin(async move {
            let mut socket = self.outgoing.lock().await;
            let length = (frame.len() as u32).to_le_bytes();
            let parts = [&length[..], frame.shared, &frame.owned];
            if !socket.is_write_vectored() {
                socket.write_all(&parts.concat()).await?;
                return Ok(socket.flush().await?);
            }
            let mut slices = parts.map(IoSlice::new);
            let mut unsent = &mut slices[..];
            while !unsent.is_empty() {
                match socket.write_vectored(unsent).await? {
                    0 => return Err(PeerError::Closed),
                    sent_bytes => IoSlice::advance_slices(&mut unsent, sent_bytes),
                }
            }
            Ok(socket.flush().await?)
        })
    }

    fn receive(&self, bytes_max: usize) -> Transfer<'_, Vec<u8>> {
        Box::pin(async move {
            let mut socket = self.incoming.lock().await;
            let length = socket.read_u32_le().await? as usize;
            if length > bytes_max {
                return Err(PeerError::Malformed("its length exceeds the limit"));
            }
            let mut frame = vec![0; length.min(READ_AHEAD_BYTES)];
            socket.read_exact(&mut frame).await?;
            while frame.len() < length {
                let start = frame.len();
                frame.resize(length.min(start + READ_AHEAD_BYTES), 0);
                socket.read_exact(&mut frame[start..]).await?;
            }
            Ok(frame)
        })
    }
}
