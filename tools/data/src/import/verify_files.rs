//! Verifies an import from RDB and AOF files by reading them again.

use super::commands::Commands;
use super::files::{Parts, open, starts_with_rdb};
use super::reference::Reference;
use super::verify::{KeyState, Verdict};
use super::{Go, Import};
use crate::ToolError;
use crate::deployment::Scan;
use shards::rdb::Entry;
use shards::rdb::{self, Item, ReadError, Reader};
use upstream::{Next, Requests};

impl Import {
    /// Returns false if a signal interrupted it.
    pub(super) fn verify_files(&mut self, parts: &Parts) -> Result<bool, ToolError> {
        let unreadable = |error: ReadError| ToolError::new(error.to_string());
        let db_count = self
            .position
            .tally
            .databases
            .last()
            .map_or(1, |last| last.db + 1);
        let mut reference = (self.position.tally.commands() > 0)
            .then(|| Reference::new(parts.bytes, db_count as u16));
        self.bytes_before = 0;
        for path in &parts.files {
            let mut input = open(path)?;
            if starts_with_rdb(&mut input)? {
                let mut reader = Reader::begin(&mut input).map_err(unreadable)?;
                while !reader.has_ended() {
                    if self.check_progress(reader.position().at) == Go::Stop {
                        return Ok(false);
                    }
                    let mut expect = |entry: Entry<'_>| match &mut reference {
                        Some(reference) => reference.store(&entry),
                        None => self.expect(
                            entry.db,
                            entry.key,
                            KeyState::of(&entry.value, entry.expires_at_ms),
                        ),
                    };
                    match reader.next().map_err(unreadable)? {
                        Item::Key(Entry {
                            value: rdb::Value::Other(_),
                            ..
                        }) => {}
                        Item::Key(entry) => expect(entry)?,
                        _ => {}
                    }
                }
            }
            let Some(reference) = &mut reference else {
                continue;
            };
            let mut requests = Requests::new(input, 0);
            let mut commands = Commands::new(0);
            while requests.read_next()? == Next::Command {
                if self.check_progress(requests.at()) == Go::Stop {
                    return Ok(false);
                }
                commands.take(requests.raw(), requests.args(), reference)?;
            }
        }
        if let Some(reference) = &mut reference {
            self.compare_with(reference, db_count)?;
        }
        self.compare_queued().map(|()| true)
    }

    fn compare_with(&mut self, reference: &mut Reference, db_count: u32) -> Result<(), ToolError> {
        self.verification.is_incomplete = reference.skipped_script;
        if reference.one_in > 1 {
            // A key whose value may come from one outside the sample is no part of it.
            self.verification.sample_one_in = Some(reference.one_in);
        } else {
            let reason = "their commands depend on the clock, on chance or on a script";
            for key in reference
                .unknown
                .iter()
                .filter(|key| self.filter.includes(key))
            {
                self.verification.record(0, key, Verdict::Unchecked(reason));
            }
        }
        for db in 0..db_count {
            for key in reference.keys(db) {
                self.expect_from(reference, db, &key)?;
            }
        }
        if self.position.started_empty && !self.rules.denies_scan {
            let mut scan = Scan::default();
            while let Some((db, keys)) =
                scan.next_page(self.pipeline.target(&mut self.position.tally)?)?
            {
                for key in keys {
                    if reference.samples(&key) && !reference.contains(db, &key) {
                        self.expect_from(reference, db, &key)?;
                    }
                }
            }
        }
        Ok(())
    }

    fn expect_from(
        &mut self,
        reference: &mut Reference,
        db: u32,
        key: &[u8],
    ) -> Result<(), ToolError> {
        if !self.filter.includes(key) {
            return Ok(());
        }
        // The keys whose state is unknown have been counted.
        if let Some(state) = reference.state(db, key) {
            self.expect(db, key, state)?;
        }
        Ok(())
    }
}
