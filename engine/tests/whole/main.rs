//! The engine as clients see it: whole cores on the simulated network.

/// Who may do what.
mod access;
/// Clients that wait for a key.
mod blocked;
/// What clients may make the server hold.
mod bounds;
/// Malformed commands in every execution context.
mod command_fuzz;
/// Behavior and message counts do not depend on the number of cores.
mod core_count;
/// The cost of cross-shard commands.
mod cross_shard;
/// What the log promises, by level.
mod durable;
/// What clients may do while this server follows another.
mod following;
/// Libraries of functions: as lasting as keys.
mod functions;
/// What `INFO` counts.
mod info;
/// Replicas of another kind, and keys that change their kind.
mod kinds;
/// Listening elsewhere while clients are served.
mod listening;
/// Tokens, and logins that fail.
mod logins;
/// Every command, by every role.
mod matrix;
/// Databases with names, limits and rules for their keys.
mod namespaces;
/// Keyspace notifications.
mod notices;
/// Commands and scripts see one time on all shards.
mod one_clock;
/// Publish and subscribe.
mod pubsub;
/// What a directory is recovered to, and what is refused.
mod recovery;
/// Replay reproduces execution, whatever the clocks do.
mod replay_clock;
/// Servers of another kind that follow this one.
mod replicas;
/// Scripts.
mod scripts;
/// What the log is when it is compressed and encrypted.
mod sealed;
/// What the engine answers itself, command by command.
mod serve;
/// Several cores and clients at once: order, and commands on many keys.
mod several;
/// Limits that tenants share.
mod shares;
/// The snapshot that precedes a shutdown.
mod shutdown;
/// Requests that took long, of all cores.
mod slowlog;
/// Snapshots: made while commands go on, kept, recovered from, and what they make superfluous.
mod snapshots;
/// Versioned stores and the coordination commands.
mod stores;
/// Users and namespaces across crashes and configuration changes.
mod system_records;
/// What is traced of requests, and where their time went.
mod traces;
/// Copies that clients keep of keys.
mod tracking;
/// Transactions: queued, watched, whole.
mod transactions;
