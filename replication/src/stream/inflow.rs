//! Puts the payloads that a follower's lanes receive back in order, and groups them into cuts.

use super::backlog::memory_bytes;
use crate::StreamPayload;
use crate::peer::PeerError;
use std::collections::BTreeMap;
use std::sync::Arc;

/// How far one lane may be ahead of a payload that another has yet to deliver.
const EARLY_BYTES_MAX: usize = 4 << 20;

pub(super) type Cut = Vec<Arc<StreamPayload>>;

pub(super) struct Inflow {
    /// The first payload that has not arrived.
    next: u64,
    /// Later ones, each with its lane.
    early: BTreeMap<u64, (usize, StreamPayload)>,
    early_bytes: Vec<usize>,
    /// The earlier ones of an incomplete cut.
    cut: Cut,
}

impl Inflow {
    pub(super) fn after(sequence: u64, lane_count: usize) -> Inflow {
        Inflow {
            next: sequence + 1,
            early: BTreeMap::new(),
            early_bytes: vec![0; lane_count],
            cut: Vec::new(),
        }
    }

    /// A lane delivers in order, so the one with the missing payload has no early ones and never
    /// waits.
    pub(super) fn may_read(&self, lane: usize) -> bool {
        self.early_bytes[lane] < EARLY_BYTES_MAX
    }

    /// Returns the cuts that this payload completes.
    pub(super) fn add(
        &mut self,
        lane: usize,
        payload: StreamPayload,
    ) -> Result<Vec<Cut>, PeerError> {
        if payload.sequence < self.next || self.early.contains_key(&payload.sequence) {
            return Err(PeerError::Malformed("a payload is repeated"));
        }
        self.early_bytes[lane] += memory_bytes(&payload);
        self.early.insert(payload.sequence, (lane, payload));
        let mut cuts = Vec::new();
        while let Some((lane, payload)) = self.early.remove(&self.next) {
            self.next += 1;
            self.early_bytes[lane] -= memory_bytes(&payload);
            let ends_cut = payload.ends_cut;
            self.cut.push(Arc::new(payload));
            if ends_cut {
                cuts.push(std::mem::take(&mut self.cut));
            }
        }
        Ok(cuts)
    }
}
