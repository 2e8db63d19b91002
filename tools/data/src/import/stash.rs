//! Keeps the expiring keys of an interrupted replay in a file, so that they can expire in the
//! target.
//!
//! The rest of an AOF may renew a key that is overdue at the point of the interruption. The import
//! therefore saves each key with a [suspended time](super::expiry) before it restores the times,
//! and a resumed import puts those keys back first.
//!
//! The position names the stash only after it is synced, and until the target has all of its keys
//! again. No command is replayed in between, so a crash at any point can repeat the step.

use super::Import;
use super::commands::request;
use super::expiry::{ExpiryTime, read_times, real_time};
use super::pipeline::Purpose;
use crate::ToolError;
use crate::deployment::Scan;
use persistence::data_dir;
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{BufWriter, Write};
use std::path::{Path, PathBuf};
use upstream::{Answer, Next, Requests};
use wire::number::parse_u64;

impl Import {
    /// Saves the keys that have a suspended expiry time. Each record is a RESP array of the
    /// database, the key, its expiry time and its `DUMP` payload.
    pub(super) fn stash(&mut self) -> Result<(), ToolError> {
        if !self.position.suspension.in_use {
            return Ok(());
        }
        let path = self.stash_path();
        let failed = |error| ToolError::new(format!("cannot write {}: {error}", path.display()));
        let mut output = BufWriter::new(data_dir::create_private(&path).map_err(failed)?);
        let has_fields = self.position.suspension.has_fields;
        let target = self.pipeline.target(&mut self.position.tally)?;
        let mut count = 0;
        let mut scan = Scan::default();
        while let Some((db, page)) = scan.next_page(target)? {
            let (keys, times) = suspended_keys(read_times(target, db, &page, has_fields)?);
            target.for_each_reply(db, &[b"DUMP"], &keys, |index, reply| {
                let payload = match reply {
                    Answer::Bulk(payload) => payload,
                    Answer::Null => return Ok(()),
                    _ => return Err(ToolError::new("the target refuses DUMP")),
                };
                let [db, at_ms] = [db.into(), times[index]].map(|number: u64| number.to_string());
                count += 1;
                let record = request(&[db.as_bytes(), &keys[index], at_ms.as_bytes(), &payload]);
                output.write_all(&record).map_err(failed)
            })?;
        }
        if !scan.is_settled() {
            return Err(ToolError::new(
                "cannot save the expiring keys, because the target kept moving slots",
            ));
        }
        output.flush().map_err(failed)?;
        output.get_ref().sync_all().map_err(failed)?;
        self.position.suspension.stashed_keys = Some(count);
        self.save()
    }

    /// Puts the stashed keys back, with their suspended times.
    pub(super) fn unstash(&mut self) -> Result<(), ToolError> {
        let Some(expected) = self.position.suspension.stashed_keys else {
            return Ok(());
        };
        let path = self.stash_path();
        let file = File::open(&path).map_err(|error| unusable(&path, &error))?;
        let mut records = Requests::new(file, 0);
        let mut count = 0;
        while records.read_next()? == Next::Command {
            let record: Vec<&[u8]> = records.args().iter_from(0).collect();
            let (&[_, key, at_ms, payload], Some(db)) = (&record[..], parse_u64(record[0])) else {
                return Err(unusable(&path, &"a record is damaged"));
            };
            let restore = [b"RESTORE", key, at_ms, payload, b"ABSTTL", b"REPLACE"];
            let tally = &mut self.position.tally;
            self.pipeline
                .send(Purpose::Required, (db as u32, key), &restore, tally)?;
            count += 1;
        }
        if count != expected {
            return Err(unusable(
                &path,
                &format!("it has {count} of {expected} keys"),
            ));
        }
        self.pipeline.drain(&mut self.position.tally)?;
        self.position.suspension.stashed_keys = None;
        self.save()?;
        fs::remove_file(&path).map_err(ToolError::step(format!("cannot remove {}", path.display())))
    }

    fn stash_path(&self) -> PathBuf {
        let path = self.file.stash_path();
        path.expect("an import of files has a position file")
    }
}

/// The keys that have a suspended time, or a field with one, and their own expiry times. As in
/// `RESTORE`, 0 stands for none.
fn suspended_keys(times: Vec<ExpiryTime<'_>>) -> (Vec<Vec<u8>>, Vec<u64>) {
    let mut keys = BTreeMap::new();
    // The times of fields come first.
    for ExpiryTime { key, field, at_ms } in times {
        if real_time(at_ms) != at_ms {
            keys.entry(key).or_insert(0);
        }
        if let (None, Some(own_ms)) = (field, keys.get_mut(key)) {
            *own_ms = at_ms;
        }
    }
    let keys = keys.into_iter();
    keys.map(|(key, at_ms)| (key.to_vec(), at_ms)).unzip()
}

fn unusable(path: &Path, why: &dyn std::fmt::Display) -> ToolError {
    ToolError::new(format!(
        "cannot resume from {}: {why}; empty the target and use --restart",
        path.display()
    ))
}
