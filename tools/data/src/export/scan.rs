//! Reads a source with `SCAN`. The result is not one point in time.

use super::file::Export;
use crate::ToolError;
use crate::deployment::{Deployment, Scan};
use crate::key_reader::{self, Found, KeyReader};
use std::collections::HashSet;
use std::hash::{BuildHasher, RandomState};

/// 128-bit hashes of the exported keys, because a scan may return a key twice.
#[derive(Default)]
struct Seen {
    keyed: [RandomState; 2],
    keys: HashSet<(u64, u64)>,
}

impl Seen {
    /// Returns true if the key is new.
    fn insert(&mut self, key: &[u8]) -> bool {
        let [first, second] = &self.keyed;
        self.keys
            .insert((first.hash_one(key), second.hash_one(key)))
    }
}

/// Exports the libraries and keys. Returns false if a signal interrupted it.
pub(super) fn read(source: &mut Deployment, export: &mut Export) -> Result<bool, ToolError> {
    // Otherwise the export would make every key seem hot.
    source.set_no_touch(true)?;
    let mut reader = KeyReader::default();
    // The other formats have no place for these.
    if export.is_rdb() {
        reader = KeyReader::with_usage(source)?;
        match key_reader::read_libraries(source)? {
            Ok(libraries) => libraries.iter().try_for_each(|code| export.library(code))?,
            Err(denial) => {
                export.omit(&format!("function libraries, if there are any ({denial})"))?
            }
        }
    }
    let persistent_keys = source.persistent_key_count()?;
    let mut listed_keys = 0;
    for db in export.databases() {
        let Some(listed) = read_database(source, export, reader, db)? else {
            return Ok(false);
        };
        listed_keys += listed;
    }
    // If the count has changed, concurrent writes explain a difference.
    if listed_keys < persistent_keys && source.persistent_key_count()? == persistent_keys {
        export.gap(format!(
            "the source has {persistent_keys} keys without a TTL, but SCAN listed only \
             {listed_keys}"
        ))?;
    }
    Ok(true)
}

/// Returns how many keys the scan listed, or `None` if a signal interrupted it.
fn read_database(
    source: &mut Deployment,
    export: &mut Export,
    reader: KeyReader,
    db: u32,
) -> Result<Option<u64>, ToolError> {
    let scans_once = source.is_corewheel() && !source.can_fail_over();
    let mut seen = Seen::default();
    let mut scan = Scan::of_database(db);
    let mut listed = 0;
    while let Some((_, mut keys)) = scan.next_page(source)? {
        listed += keys.len() as u64;
        keys.retain(|key| export.wants(key) && (scans_once || seen.insert(key)));
        export.expect(db, keys.len());
        let mut unsupported = Vec::new();
        reader.read(source, db, &keys, |key, found| {
            match found {
                Found::Key(entry, usage, bytes) => {
                    export.bytes += (key.len() + bytes) as u64;
                    export.key(entry, usage)?;
                }
                Found::Absent => export.excuse(db),
                Found::Unsupported => unsupported.push(key.to_vec()),
            }
            Ok(())
        })?;
        for key in unsupported {
            let kind = || key_reader::type_name(source, db, &key);
            export.skip(db, &key, kind, "unsupported type or encoding")?;
        }
        if !export.report_progress() {
            return Ok(None);
        }
    }
    if !scan.is_settled() {
        export.gap(format!(
            "slots moved during each scan of database {db}, so keys may be missing"
        ))?;
    }
    Ok(Some(listed))
}
