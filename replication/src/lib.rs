//! A skeleton for log replication between nodes. The server does not use it; `PSYNC` replication is in the engine.
//!
//! It contains only [`carrier`], a thread that runs a glommio executor and communicates over bounded flume channels. The design rules
//! are:
//!
//! - Membership, election and catch-up logic takes and returns messages. It uses no sockets, clocks, threads or client protocols,
//!   and may depend only on `shards::wal`.
//! - The carrier transports WAL entries and snapshots with asynchronous streams and direct I/O, and never accesses a record.
//!   Workers never run glommio, and use the channels only for low-rate control messages.
//!
//! A carrier must be stopped with a message and joined, not dropped. Tasks left in an exiting executor would leak and their waiters
//! would hang.

pub mod carrier;
