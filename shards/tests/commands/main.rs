//! Tests of every shard command through its replies, and of the formats that commands read.
//!
//! Most cases are data: `scripts/*.script` lists requests with their expected replies. Model-based
//! tests cover properties that hold for all inputs.

mod any_arguments; // every command with arbitrary arguments
mod bits; // bit and range commands against naive models
mod defrag; // defragmentation frees pages and changes no data
mod fields; // hash field expiry against a map model
mod fuzz; // every parser of untrusted input
mod lists; // list commands against a deque model, in every encoding
mod moves; // big collections change shards without being copied
mod ranking; // sorted sets of all sizes against a map model
mod rdb; // RDB files
mod replay; // replaying the WAL reproduces the data
mod scan; // SCAN guarantees under concurrent changes
mod script; // the script runner and the test session
mod snapshots; // snapshots of large collections under concurrent writes
mod streams; // stream trimming, propagation and blocking reads

#[test]
fn strings() {
    script::check(include_str!("scripts/strings.script"));
}

#[test]
fn set_options() {
    script::check(include_str!("scripts/set.script"));
}

#[test]
fn counters() {
    script::check(include_str!("scripts/counters.script"));
}

#[test]
fn expiry() {
    script::check(include_str!("scripts/expire.script"));
}

#[test]
fn keys() {
    script::check(include_str!("scripts/keys.script"));
}

#[test]
fn bit_commands() {
    script::check(include_str!("scripts/bits.script"));
}

#[test]
fn bit_fields() {
    script::check(include_str!("scripts/bitfield.script"));
}

#[test]
fn conditional_commands() {
    script::check(include_str!("scripts/compare.script"));
}

#[test]
fn scanning() {
    script::check(include_str!("scripts/scan.script"));
}

#[test]
fn object_introspection() {
    script::check(include_str!("scripts/object.script"));
}

#[test]
fn dump_and_restore() {
    script::check(include_str!("scripts/dump.script"));
}

#[test]
fn lists() {
    script::check(include_str!("scripts/lists.script"));
}

#[test]
fn blocking_commands() {
    script::check(include_str!("scripts/blocking.script"));
}

#[test]
fn lcs() {
    script::check(include_str!("scripts/lcs.script"));
}

#[test]
fn hash_field_expiry() {
    script::check(include_str!("scripts/fields.script"));
}

#[test]
fn hashes() {
    script::check(include_str!("scripts/hashes.script"));
}

#[test]
fn sets() {
    script::check(include_str!("scripts/sets.script"));
}

#[test]
fn sorted_sets() {
    script::check(include_str!("scripts/sorted_sets.script"));
}

#[test]
fn hyperloglogs() {
    script::check(include_str!("scripts/hyperloglog.script"));
}

#[test]
fn sorting() {
    script::check(include_str!("scripts/sort.script"));
}

#[test]
fn streams() {
    script::check(include_str!("scripts/streams.script"));
}

#[test]
fn geospatial() {
    script::check(include_str!("scripts/geo.script"));
}

#[test]
fn json() {
    script::check(include_str!("scripts/json.script"));
}

#[test]
fn fill_leases() {
    script::check(include_str!("scripts/cache.script"));
}

#[test]
fn bloom_filters() {
    script::check(include_str!("scripts/bloom.script"));
}

#[test]
fn bounded_counters() {
    script::check(include_str!("scripts/increx.script"));
}

#[test]
fn stream_delivery() {
    script::check(include_str!("scripts/stream_delivery.script"));
}

#[test]
fn suggestions() {
    script::check(include_str!("scripts/suggestions.script"));
}
