//! Ends each frame with its CRC-32C.

use super::{Frame, Layer, Stack, Transfer};
use crate::peer::PeerError;
use std::rc::Rc;

struct Checksum(Stack);

pub(in crate::peer) fn over(below: Stack) -> Stack {
    Rc::new(Checksum(below))
}

/// On large frames, this is several times as fast as the `crc32c` crate.
pub(super) fn of(bytes: &[u8]) -> u32 {
    crc_fast::crc32_iscsi(bytes)
}

impl Layer for Checksum {
    fn send<'a>(&'a self, mut frame: Frame<'a>) -> Transfer<'a, ()> {
        let of_shared = frame.shared_checksum.unwrap_or_else(|| of(frame.shared));
        let checksum = crc32c::crc32c_append(of_shared, &frame.owned);
        frame.owned.extend(checksum.to_le_bytes());
        self.0.send(frame)
    }

    fn receive(&self, bytes_max: usize) -> Transfer<'_, Vec<u8>> {
        Box::pin(async move {
            let mut frame = self.0.receive(bytes_max).await?;
            let (body, _) = frame
                .split_last_chunk()
                .filter(|(body, checksum)| of(body).to_le_bytes() == **checksum)
                .ok_or(PeerError::Malformed("checksum mismatch"))?;
            frame.truncate(body.len());
            Ok(frame)
        })
    }
}
