//! Ends each frame with its CRC-32C.

use super::{Frame, Layer, Stack, Transfer};
use crate::peer::PeerError;
use std::rc::Rc;

struct Checksum(Stack);

pub(in crate::peer) fn over(below: Stack) -> Stack {
    Rc::new(Checksum(below))
}

impl Layer for Checksum {
    fn send<'a>(&'a self, mut frame: Frame<'a>) -> Transfer<'a, ()> {
        let checksum = crc32c::crc32c_append(crc32c::crc32c(frame.shared), &frame.owned);
        frame.owned.extend(checksum.to_le_bytes());
        self.0.send(frame)
    }

    fn receive(&self, bytes_max: usize) -> Transfer<'_, Vec<u8>> {
        Box::pin(async move {
            let mut frame = self.0.receive(bytes_max).await?;
            let (body, _) = frame
                .split_last_chunk()
                .filter(|(body, checksum)| crc32c::crc32c(body).to_le_bytes() == **checksum)
                .ok_or(PeerError::Malformed("checksum mismatch"))?;
            frame.truncate(body.len());
            Ok(frame)
        })
    }
}
