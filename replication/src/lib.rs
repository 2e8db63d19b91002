//! The replication shard: one thread that runs Raft for the whole process. See
//! `docs/internals/raft.md`.
//!
//! The leader's cores execute commands and send their WAL entries here as [`Request`]s. The shard
//! batches, stores and replicates them, and reports commits and changes of role as [`Event`]s. It
//! never accesses a record.
//!
//! All I/O, time and randomness go through [`platform::Platform`], so the same code runs on
//! glommio, on tokio and in the simulator.

mod api;
mod cutter;
mod encoding;
mod error;
mod groups;
mod host;
mod lanes;
mod log;
mod node;
pub mod offline;
mod peer;
pub mod platform;
mod raft;
mod runtime;
mod stream;

pub use api::address::parse_peers;
pub use api::address::{check_address, socket_path};
pub use api::admin::{AdminError, AdminReply, AdminRequest, Digest};
pub use api::codec::{Codec, FrameDecoder, FrameEncoder, PlainCodec};
pub use api::config::{
    Config, Discovery, InjectedBug, Limits, MEMBERS_MAX, NodeInfo, PeerSecrets, PeerSource,
    PeerTls, Timeouts,
};
pub use api::definitions::{DefinitionChange, DefinitionKey, DefinitionUpdate, Definitions};
pub use api::groups::{
    Admission, CALL_BYTES_MAX, CallError, Directory, DirectoryEntry, GroupId, GroupRequest,
    REGISTRATION_SERVICE, Registration, Responder, Topology,
};
pub use api::handle::{BROADCAST_BYTES_MAX, Handle, Synced, WakeCore};
pub use api::message::BarrierScope;
pub use api::message::{Batch, Event, Payload, Request, Snapshot};
pub use api::profile::{Capacity, LargerVoter, Profile};
pub use api::providers::{FoundPeers, PeerProvider};
pub use api::region::{REGION_TAG, STALENESS_KEY, check_name, check_region};
pub use api::status::{Counters, Election, Health, Member, MemberId, Role, Status};
pub use api::stream::{
    ASYNC_MODE, CopyState, CopyStatus, CoreInput, MODE_KEY, SectionRequest, StreamBug, StreamInput,
    StreamPayload, StreamPosition, StreamSettings, WITNESS_KEY,
};
pub use api::supervision::{Diagnosis, Intervention, Problem, Supervision};
pub use encoding::{Bytes, Encoding};
pub use error::Error;
pub use groups::Network;
pub use groups::region::{RegionReader, RegionWriter};
pub use host::Host;
pub use host::unix::listen_on_socket;
pub use log::LOG_DIR;
pub use node::detector::Detector;
pub use node::shard::Shard;
pub use stream::Stream;
