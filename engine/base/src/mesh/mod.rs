//! Communication between cores. Cores share no shard, so all work for another core is a message.
//!
//! | Module | Role |
//! | --- | --- |
//! | `linked` | An unbounded queue from one core to another, made of SPSC rings |
//! | [`batch`] | The element of such a queue: one event-loop iteration's messages to one core |
//! | `sequencer` | The request order, in which every core executes request batches |
//! | [`endpoint`] | One core's queues, with backpressure and wakeups |
//! | [`direct_reply`] | A shortcut for the reply to a lone request |
//!
//! # A forwarded request
//!
//! A client of core 0 sends `GET k`, and core 1 owns `k`.
//!
//! 1. Core 0 reserves a reply slot on the connection, and copies the request into its
//!    [outbox](endpoint::Mesh::outbox) for core 1.
//! 2. At the end of the iteration, it [publishes](endpoint::Mesh::publish) all its outboxes. Their
//!    request batches get one number in the request order. If core 1 sleeps, it is woken.
//! 3. Core 1 [receives](endpoint::Mesh::next_requests) the batch after all batches with lower
//!    numbers, runs `GET`, and writes the reply into its response outbox for core 0.
//! 4. Core 0 [receives](endpoint::Mesh::next_responses) that batch and fills the reply slot.
//!
//! # Invariants
//!
//! 1. All cores execute request batches in the same order.
//! 2. A publication always sends every outbox, so a slow core holds up no batch for another.
//! 3. No message is dropped. Credits bound the queues: a core stops running the connections that
//!    need a destination without credit.
//! 4. Receiving responses never waits for anything, so two congested cores cannot deadlock.
//! 5. A core does not sleep while it could receive a queued message, and is woken when the credit
//!    that it waits for returns.

pub mod batch;
pub mod core_set;
pub mod direct_reply;
pub mod endpoint;
mod linked;
mod sequencer;
