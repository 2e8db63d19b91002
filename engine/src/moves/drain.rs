//! Waits for the requests that a core admitted before it saw that a partition is draining.
//!
//! A request may take several round trips between cores, so the core waits for its reply. Those of
//! closed connections have no reply to wait for, but the fence follows them in the request order.

use super::{MoveMessage, Moves};
use base::request::ReplyHandle;
use base::slot_map::CoreId;

pub(super) struct Drain {
    owner: CoreId,
    token: u64,
    /// `None` until the gate holds new requests.
    unfinished: Option<Vec<ReplyHandle>>,
}

impl Moves {
    pub(crate) fn begin_drain(&mut self, owner: CoreId, token: u64) {
        self.drain = Some(Drain {
            owner,
            token,
            unfinished: None,
        });
    }

    /// Whether there is a drain whose requests have all finished. The first call lists them with
    /// `admitted`, so the gate must be up to date.
    #[inline]
    pub(crate) fn is_drained(
        &mut self,
        admitted: impl FnOnce() -> Vec<ReplyHandle>,
        is_running: impl Fn(&ReplyHandle) -> bool,
    ) -> bool {
        let Some(drain) = &mut self.drain else {
            return false;
        };
        let unfinished = drain.unfinished.get_or_insert_with(admitted);
        unfinished.retain(is_running);
        unfinished.is_empty()
    }

    /// Ends the drain. Returns the partition's core and the fence to send there.
    pub(crate) fn end_drain(&mut self) -> Option<(CoreId, MoveMessage)> {
        self.drain
            .take()
            .map(|drain| (drain.owner, MoveMessage::Fence(drain.token)))
    }
}
