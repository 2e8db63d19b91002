//! The life of a link to another region: joining it, and expelling a region that stays away.
//!
//! A link's ID is its creation time, and is the *epoch* for the other side. A higher epoch means
//! that the other region has linked anew, and restarts both directions.

use super::rows::Progress;
use super::{ChangeIndex, Partition};
use crate::key::Db;
use wire::error::EXPELLED;

const RELINKED: &str = "the link was removed or made anew";

/// One side's view of a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Peer {
    pub db: Db,
    /// The ID of this region's link.
    pub link: u64,
    /// The ID of the other region's link.
    pub epoch: u64,
}

/// A link's totals on one shard.
#[derive(Clone, Copy, Debug, Default)]
pub struct Counts {
    pub sent: u64,
    pub received: u64,
    /// Writes of the other region that met an unacknowledged write of this one.
    pub conflicts: u64,
    pub oversized: u64,
}

impl ChangeIndex {
    /// Fails unless this region still has the link.
    pub(crate) fn check_link(&self, peer: Peer) -> Result<(), String> {
        let definition = self.definitions.get(&peer.db);
        match definition.and_then(|definition| definition.link_with_id(peer.link)) {
            Some(_) => Ok(()),
            None => Err(RELINKED.into()),
        }
    }
}

impl Partition<'_> {
    /// The link's progress, which starts over if the other region has linked anew.
    pub(super) fn join(&mut self, peer: Peer) -> Result<Progress, String> {
        self.store_definition();
        if self.progress(peer.link).epoch < peer.epoch {
            let restarted = Progress {
                epoch: peer.epoch,
                ..Progress::default()
            };
            self.set_progress(peer.link, restarted);
            self.state.waiting.remove(&peer.link);
            self.state.history.forget_rollback(peer.link);
            self.events.note();
        }
        let progress = self.progress(peer.link);
        if progress.epoch > peer.epoch {
            // The connection is from before the other region linked anew.
            Err(RELINKED.into())
        } else if progress.is_expelled {
            Err(EXPELLED.into())
        } else {
            Ok(progress)
        }
    }

    /// Whether the link has sent or received a page, in `epoch` or a later one.
    pub(crate) fn has_joined(&self, peer: Peer) -> bool {
        self.progress(peer.link).epoch >= peer.epoch
    }

    /// Expels the region of a link in its current epoch.
    pub(crate) fn expel_current(&mut self, link: u64) {
        self.expel(Peer {
            db: self.scope.db,
            link,
            epoch: self.progress(link).epoch,
        });
    }

    /// Expels a region that another partition has expelled, unless it has linked anew since.
    pub(crate) fn expel(&mut self, peer: Peer) {
        let progress = self.progress(peer.link);
        if progress.epoch <= peer.epoch {
            let expelled = Progress {
                epoch: peer.epoch,
                is_expelled: true,
                ..progress
            };
            self.set_progress(peer.link, expelled);
            self.events.note();
        }
    }
}
