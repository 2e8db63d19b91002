//! The combinations of flags, key access and tips that many rows share. A row spells out any other
//! combination.

use crate::command::spec::{Flags, KeyAccess};

// Command flags.

/// A read of constant or logarithmic cost.
pub(super) const FAST_READ: &[Flags] = &[Flags::READONLY, Flags::FAST];
/// A write of constant or logarithmic cost that is rejected when memory is exhausted.
pub(super) const FAST_WRITE_DENYOOM: &[Flags] = &[Flags::WRITE, Flags::DENYOOM, Flags::FAST];
/// Not allowed in scripts, but allowed while loading and on a stale replica.
pub(super) const NOSCRIPT_ANY_STATE: &[Flags] = &[Flags::NOSCRIPT, Flags::LOADING, Flags::STALE];
/// Like [`NOSCRIPT_ANY_STATE`], for an administrative command.
pub(super) const ADMIN_ANY_STATE: &[Flags] =
    &[Flags::ADMIN, Flags::NOSCRIPT, Flags::LOADING, Flags::STALE];

// Key access.

/// Returns or uses the stored data.
pub(super) const READ: &[KeyAccess] = &[KeyAccess::RO, KeyAccess::Access];
/// Reads only metadata, such as the length, the type or whether something exists.
pub(super) const READ_METADATA: &[KeyAccess] = &[KeyAccess::RO];
/// Adds data to the value without changing what is there.
pub(super) const INSERT: &[KeyAccess] = &[KeyAccess::RW, KeyAccess::Insert];
/// Changes data without returning it.
pub(super) const UPDATE: &[KeyAccess] = &[KeyAccess::RW, KeyAccess::Update];
/// Changes data and returns or uses it.
pub(super) const READ_UPDATE: &[KeyAccess] = &[KeyAccess::RW, KeyAccess::Access, KeyAccess::Update];
/// Removes data without returning it.
pub(super) const DELETE: &[KeyAccess] = &[KeyAccess::RW, KeyAccess::Delete];
/// Removes data and returns or uses it.
pub(super) const READ_DELETE: &[KeyAccess] = &[KeyAccess::RW, KeyAccess::Access, KeyAccess::Delete];
/// Replaces the value without reading it.
pub(super) const OVERWRITE: &[KeyAccess] = &[KeyAccess::OW, KeyAccess::Update];

// Command tips.

/// The reply may differ for the same data.
pub(super) const NONDETERMINISTIC: &[&str] = &["nondeterministic_output"];
/// The order of the reply may differ for the same data.
pub(super) const UNORDERED: &[&str] = &["nondeterministic_output_order"];
/// A cluster client sends the command to every node, and all must succeed.
pub(super) const ON_ALL_NODES: &[&str] =
    &["request_policy:all_nodes", "response_policy:all_succeeded"];
/// A cluster client sends the command to every primary, and all must succeed.
pub(super) const ON_ALL_SHARDS: &[&str] =
    &["request_policy:all_shards", "response_policy:all_succeeded"];
