//! The streams of replicas that connect to a per-core port. Such a port is one node of a cluster,
//! so its replica gets only that core's keys and writes.
//!
//! These streams have no backlog: each has a new replication ID, and begins with a full sync. Their
//! replicas hold only a part of the data, so they count neither for `WAIT` nor for a failover.

use super::{Coordinator, PrimaryStatus, ReplicaStatus, put_chunk};
use crate::psync::primary::Message;
use crate::psync::primary::effects::{Chunk, put_array};
use base::slot_map::CoreId;
use shards::Db;

/// One replica's stream.
#[derive(Clone, Debug)]
pub(super) struct NodeStream {
    pub(super) core: CoreId,
    pub(super) id: String,
    /// The offset without `unflushed`.
    pub(super) offset: u64,
    unflushed: Vec<u8>,
    db: Option<Db>,
}

impl NodeStream {
    pub(super) fn new(core: CoreId, id: String) -> NodeStream {
        NodeStream {
            core,
            id,
            offset: 0,
            unflushed: Vec::new(),
            db: None,
        }
    }
}

impl PrimaryStatus {
    /// The status that the port of one core reports, or with `None` the main port.
    pub(crate) fn of_node(&self, core: Option<CoreId>) -> PrimaryStatus {
        let mut status = self.clone();
        let core_of = |follower: &ReplicaStatus| follower.node.as_ref().map(|node| node.core);
        status
            .followers
            .retain(|follower| core_of(follower) == core);
        if let Some(stream) = status
            .followers
            .first()
            .and_then(|first| first.node.as_ref())
        {
            status.id.clone_from(&stream.id);
            status.offset = stream.offset;
            status.is_kept = false;
            status.kept_bytes = 0;
        }
        status
    }
}

impl Coordinator {
    fn node_streams(&mut self) -> impl Iterator<Item = &mut NodeStream> {
        let followers = self.followers.iter_mut();
        followers
            .filter(|follower| follower.is_streaming())
            .filter_map(|follower| follower.node.as_mut())
    }

    /// Adds the writes of one core, or with `None` a command that concerns every node.
    pub(super) fn append_to_nodes(&mut self, from: Option<CoreId>, chunk: &Chunk) {
        if !self.on {
            return;
        }
        for stream in self.node_streams() {
            if from.is_none_or(|from| from == stream.core) {
                put_chunk(chunk, &mut stream.db, &mut stream.unflushed);
            }
        }
    }

    pub(super) fn ping_nodes(&mut self) {
        for stream in self.node_streams() {
            put_array(&[b"PING"], &mut stream.unflushed);
        }
    }

    /// Moves the new bytes of these streams to the outbox.
    pub(super) fn flush_nodes(&mut self) {
        for follower in &mut self.followers {
            let stream = follower.node.as_mut();
            let Some(stream) = stream.filter(|stream| !stream.unflushed.is_empty()) else {
                continue;
            };
            let bytes = std::mem::take(&mut stream.unflushed);
            stream.offset += bytes.len() as u64;
            follower.waiting_bytes += bytes.len();
            let message = Message::Stream {
                conn: follower.id.conn,
                bytes: bytes.into(),
            };
            self.outbox.push(follower.id.home, message);
        }
    }

    /// Call before a change of role, after which this server's own stream ends or is renumbered.
    pub(super) fn drop_node_followers(&mut self, why: &'static str) {
        self.drop_followers(why, |follower| {
            follower.node.is_some() && !follower.keys_only
        });
    }
}
