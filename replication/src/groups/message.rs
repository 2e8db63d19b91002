//! The messages on a connection between groups. Their layouts are fixed: a new message is a last
//! variant that leaves the size of its enum unchanged.

use crate::encoding::Bytes;
use crate::{CallError, GroupId, Registration, Topology};
use rkyv::{Archive, Deserialize, Serialize};
use std::rc::Rc;

#[derive(Archive, Serialize, Deserialize)]
pub(super) enum Envelope {
    /// From a node that does not know the cluster yet.
    Register(Registration),
    /// The receiver checks that it is in this cluster and group, since addresses get reused.
    Call {
        cluster: u64,
        group: GroupId,
        call: Call,
    },
    /// For core 0 of the first group's leader or of the receiver's own, from a node that has no
    /// place yet.
    BeforeJoining {
        service: u8,
        is_for_first_group: bool,
        body: Vec<u8>,
    },
}

#[derive(Archive, Serialize, Deserialize)]
pub(super) enum Call {
    /// Waits until the receiver's topology has another version than `known`.
    Watch { from: GroupId, known: Option<u64> },
    /// For one core.
    Request {
        service: u8,
        partition: u16,
        #[rkyv(with = Bytes)]
        body: Vec<u8>,
    },
    /// `count` RESP commands for the gateway socket. The answer is the first error or the last
    /// reply.
    Commands { bytes: Vec<u8>, count: u8 },
    /// For every member of the receiver's group.
    Broadcast(Vec<Rc<Vec<u8>>>),
    /// After the answer, the connection is a tunnel to the gateway socket.
    Tunnel,
}

#[derive(Default, Archive, Serialize, Deserialize)]
pub(super) struct Body(#[rkyv(with = Bytes)] pub(super) Vec<u8>);

pub(super) type Answer = Result<Body, CallError>;

/// The body of the answer to [`Call::Watch`].
#[derive(Archive, Serialize, Deserialize)]
pub(super) struct Watched {
    pub(super) version: u64,
    pub(super) topology: Topology,
}
