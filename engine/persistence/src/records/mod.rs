//! The stored form of system records: users, roles, tokens, namespaces, search indexes and the
//! cluster map.
//!
//! Each value starts with a format version byte. In version 1 the rest is text. The records, as
//! name → value:
//!
//! - `user/NAME`, `role/NAME` → ACL rules, with hashed passwords and tokens
//! - `revoked/HASH` → Sequence number of the revocation of a token, user or namespace
//! - `user-generation/NAME` → The sequence number of the last deletion of a user with that name
//! - `namespace/NUMBER` → The definition, as in the `namespaces` setting
//! - `index/NUMBER/NAME` → A search index of that namespace: the length-prefixed arguments of
//!   `FT.CREATE`
//! - `index/alias/NUMBER/NAME` → The name of the index that this alias stands for
//! - `machine-stores/NUMBER` → How many stores that namespace has for its state machines
//! - `changes/NUMBER` → That namespace's links, counters and sinks, in the binary form of
//!   `shards::change_index`
//! - `mirror/NUMBER/NAME` → Empty. A mirror that should be running
//! - `setting/NAME` → In a replica set, a setting that affects replay. Also the counter floor, and
//!   the times of a [fork]
//! - `setting/flush/NUMBER/TIME` → `items`. A delayed `flush_all` of that namespace
//! - `feature-level` → One byte, in format version 2; see `level`
//! - `cluster/...` → The [map](cluster_map) of a sharded cluster
//! - `partition-pins` → JSON: the group of each pinned partition
//! - `configured/...` → The baseline: what the configuration declared when it was last read or
//!   written
//!
//! The baseline lets startup tell a configuration edit from a run-time change; see `merge`.

pub mod catalog;
pub mod cluster_map;
pub mod edits;
pub mod fork;
pub mod level;
pub mod merge;
pub mod read_through;

use auth::Users;
use catalog::Catalog;
use config::namespaces::Namespaces;
use config::settings::Settings;
use merge::Baseline;
use shards::snapshot::SnapshotItem;
use shards::system::Records;

pub const FORMAT_VERSION: u8 = 1;
pub const NAMESPACE: &[u8] = b"namespace/";
pub const SETTING: &[u8] = b"setting/";
pub const CONFIGURED: &[u8] = b"configured/";

/// Why stored system records cannot be used. The server then refuses to start, rather than run with
/// weaker protection.
#[derive(Debug, thiserror::Error)]
pub enum SystemRecordError {
    /// The named record was written by a newer release.
    #[error(
        "system record '{}' has an unsupported format version; use a newer release",
        .0.escape_ascii()
    )]
    Version(Vec<u8>),
    /// The named record cannot be parsed or applied, for the given reason.
    #[error("cannot load system record '{}': {}", .0.escape_ascii(), .1)]
    Invalid(Vec<u8>, String),
    /// The records handed over in a hot restart are incomplete.
    #[error("the previous process sent incomplete system records")]
    Truncated,
    /// The configuration needs a definition that the records lack.
    #[error("{0}")]
    Undefined(String),
}

pub fn namespace_records(namespaces: &Namespaces) -> Records {
    let name = |number: u16| [NAMESPACE, number.to_string().as_bytes()].concat();
    namespaces
        .iter()
        .map(|namespace| (name(namespace.db.0), namespace.to_string().into_bytes()))
        .collect()
}

/// Whether `stored` supersedes the `namespaces` file that earlier releases kept in the data
/// directory.
pub(crate) fn has_namespaces(stored: &Records) -> bool {
    stored
        .keys()
        .any(|name| name.trim_prefix(CONFIGURED).starts_with(NAMESPACE))
}

/// Splits stored records into definitions and baseline, without version bytes.
pub fn decode(stored: &Records) -> Result<(Records, Baseline), SystemRecordError> {
    let mut definitions = Records::new();
    let mut baseline = Records::new();
    level::decode(stored)?;
    for (name, value) in stored.iter().filter(|(name, _)| *name != level::RECORD) {
        let [FORMAT_VERSION, value @ ..] = value.as_slice() else {
            return Err(SystemRecordError::Version(name.clone()));
        };
        match name.strip_prefix(CONFIGURED) {
            Some(name) => baseline.insert(name.to_vec(), value.to_vec()),
            None if name.starts_with(SETTING) || name.starts_with(cluster_map::RECORDS) => None,
            None if name.starts_with(catalog::RECORD_PREFIX)
                || name == cluster_map::PINS_RECORD =>
            {
                None
            }
            None if name.starts_with(catalog::STORES_PREFIX)
                || name.starts_with(catalog::CHANGES_PREFIX)
                || name.starts_with(catalog::MIRRORS_PREFIX) =>
            {
                None
            }
            None => definitions.insert(name.clone(), value.to_vec()),
        };
    }
    Ok((definitions, Baseline::from_records(baseline)))
}

/// Encodes records as snapshot items.
pub fn serialize(records: &Records) -> Vec<u8> {
    let mut bytes = Vec::new();
    for (name, value) in records {
        SnapshotItem::System { name, value }.encode(&mut bytes);
    }
    SnapshotItem::End { sections: 0 }.encode(&mut bytes);
    bytes
}

/// The inverse of [`serialize`]. `None` if the input is incomplete or malformed.
pub fn deserialize(mut bytes: &[u8]) -> Option<Records> {
    let mut records = Records::new();
    loop {
        match SnapshotItem::take(&mut bytes).ok()?? {
            SnapshotItem::System { name, value } => records.insert(name.to_vec(), value.to_vec()),
            SnapshotItem::End { .. } => return Some(records),
            _ => return None,
        };
    }
}

/// Checks that a server without configured users or namespaces could load `stored`.
pub fn validate(stored: &Records) -> Result<(), SystemRecordError> {
    let (definitions, _) = decode(stored)?;
    cluster_map::View::read(stored)?;
    Catalog::from_records(stored)?;
    let (namespaces, acl) = definitions
        .into_iter()
        .partition(|(name, _)| name.starts_with(NAMESPACE));
    let settings = Settings::default();
    let empty = Baseline::default();
    merge::users(acl, &empty, &empty, &Users::new(&settings), &settings)?;
    merge::namespaces(namespaces, &empty, &empty, &settings).map(drop)
}
