//! The sync journal, through which any number of cores make their frames durable with one sync.
//!
//! A core that needs a sync while others are syncing adds copies of its frames to a shared *batch*.
//! One core, the *owner*, appends the batch to the journal and syncs it. The cores still write the
//! frames to their own segments, but later, several at once, and without a sync.
//!
//! After a crash, the segments may lack frames that the journal has. [`JournalContents`] supplies
//! them to every reader, and recovery writes them back before it deletes the journal.
//!
//! Invariants:
//!
//! 1. A core submits all of its frames that are not durable, or none, so its WAL has no gap.
//! 2. The journal is deleted only after every core that used it has synced its segment.
//! 3. A core can always sync its own segment instead. It does if the journal is full, cannot be
//!    written, or its owner is slow.

mod client;
mod contents;
mod file;
mod queue;

pub(super) use client::JournalClient;
pub use contents::JournalContents;
pub use queue::JournalQueue;

/// The journal's name in the WAL directory.
pub const JOURNAL_NAME: &str = "sync.journal";
