//! Tests of the engine as clients see it, with complete cores on the simulated network.

/// ACL users and roles.
mod access;
/// The cores that a durability barrier involves.
mod barriers;
/// Blocking commands.
mod blocked;
/// Limits on client resources and memory.
mod bounds;
/// Malformed commands in every execution context.
mod command_fuzz;
/// Behavior and message counts do not depend on the number of cores.
mod core_count;
/// The cost of cross-shard commands.
mod cross_shard;
/// Replies that a key's owner sends itself.
mod direct_reply;
/// The guarantees of each durability level.
mod durable;
/// WAL compression and encryption.
mod encryption;
/// Function libraries and their durability.
mod functions;
/// The fused path against the general one.
mod fused;
/// `INFO` counters.
mod info;
/// The memory of integers in collections.
mod integer_elements;
/// Keyspace notifications.
mod keyspace_events;
/// Large strings without copies.
mod large_values;
/// Changing the listen address at runtime.
mod listeners;
/// Tokens and failed logins.
mod logins;
/// The permissions of every role for every command.
mod matrix;
/// Reply order and multi-key atomicity with several cores and clients.
mod multi_core;
/// Databases with names, limits and rules for their keys.
mod namespaces;
/// Commands and scripts see one time on all shards.
mod one_clock;
/// Long commands and periodic work do not delay other clients.
mod pacing;
/// Publish and subscribe.
mod pubsub;
/// WAL recovery and corruption detection.
mod recovery;
/// The generated pages in `docs/reference`.
mod references;
/// Large values that are renamed or copied without being logged.
mod renames;
/// Replay reproduces execution, whatever the clocks do.
mod replay_clock;
/// Client-visible behavior of a replica.
mod replica_clients;
/// Replication to Redis replicas.
mod replicas;
/// The shards that a script takes.
mod script_shards;
/// Scripts.
mod scripts;
/// Connection and server commands.
mod serve;
/// Lock rounds that several scripts or pops share.
mod shared_rounds;
/// Syncs that several cores share.
mod shared_syncs;
/// Limits that tenants share.
mod shares;
/// The snapshot that precedes a shutdown.
mod shutdown;
/// Backpressure between cores.
mod slow_shard;
/// The slow log across cores.
mod slowlog;
/// Snapshots: concurrent writes, retention, recovery and WAL truncation.
mod snapshots;
/// Startup on the real kernel.
mod startup;
/// Versioned stores and the coordination commands.
mod stores;
/// Users and namespaces across crashes and configuration changes.
mod system_records;
/// Request traces and their timing breakdown.
mod traces;
/// Client-side caching (`CLIENT TRACKING`).
mod tracking;
/// `MULTI`, `EXEC` and `WATCH`.
mod transactions;
/// Replication to Redis replicas while keys change type.
mod type_changes;
