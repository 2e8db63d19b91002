//! Followers that keep up get the same appends, so each is encoded and checksummed once.

use super::PeerError;
use super::connection::Writer;
use super::layers::Checksummed;
use super::message::{Append, Call};
use crate::encoding::Encoding;
use std::cell::RefCell;
use std::collections::VecDeque;
use std::sync::{Arc, OnceLock};

/// How far apart two followers' links may be and still share.
const RECENT_MAX: usize = 4;
/// Covers the encoding of an append without entries.
const HEAD_BYTES: usize = 256;

/// An append that any thread may send.
pub(crate) struct SharedAppend {
    append: Append,
    encoded: OnceLock<Checksummed>,
}

impl SharedAppend {
    pub(super) fn bytes(&self) -> usize {
        self.append.bytes()
    }

    /// Sends it as a [`Call::Append`].
    pub(super) async fn send(&self, writer: &mut Writer) -> Result<(), PeerError> {
        let encoded = self.encoded.get_or_init(|| {
            let buffer = Vec::with_capacity(self.bytes() + HEAD_BYTES);
            // The clone shares the payloads.
            Checksummed::new(Call::Append(self.append.clone()).encode(buffer))
        });
        writer.send_checksummed(encoded).await
    }
}

#[derive(Default)]
pub(crate) struct RecentAppends(RefCell<VecDeque<Arc<SharedAppend>>>);

impl RecentAppends {
    pub(super) fn share(&self, append: Append) -> Arc<SharedAppend> {
        // One leader has only one entry at each position.
        let identity =
            |append: &Append| (append.vote, append.previous, append.last(), append.commit);
        let mut recent = self.0.borrow_mut();
        let same = recent
            .iter()
            .find(|shared| identity(&shared.append) == identity(&append));
        if let Some(shared) = same {
            return shared.clone();
        }
        let shared = Arc::new(SharedAppend {
            append,
            encoded: OnceLock::new(),
        });
        recent.truncate(RECENT_MAX - 1);
        recent.push_front(shared.clone());
        shared
    }
}
