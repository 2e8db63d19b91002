//! Imports etcd's keys and leases as versioned keys, with the same revisions.
//!
//! The keys are copied at one revision, and a watch then supplies every later one. All progress is
//! in the target (see `KV.IMPORT`), so any run continues where the last one stopped. A run without
//! `--follow` catches up, verifies, and opens the target for writes.

mod source;
mod target;

use super::{FROM_PASSWORD, ImportOptions};
use crate::outcome::Ledger;
use crate::progress::Progress;
use crate::{Outcome, Stop, ToolError};
use gateway::etcd_messages::{Event, KeyValue, event::EventType};
use source::{Source, SourceAddress};
use std::collections::BTreeSet;
use std::time::{Duration, Instant};
use target::{Change, Target, TargetAddress};
use upstream::Password;

/// How often leases are compared, and the position is printed, while following.
const REPORT_EVERY: Duration = Duration::from_secs(10);
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// Without `--follow`, which never gives up.
const RETRIES_MAX: u32 = 10;

/// Why a session ended early.
enum Failure {
    /// A new session may succeed.
    Transient(String),
    /// The target's keys cannot be brought up to date, and must be copied again.
    Outdated(String),
    Interrupted,
    Fatal(ToolError),
}

pub(super) fn run(
    options: &ImportOptions,
    source: &str,
    stop: &Stop,
) -> Result<Outcome, ToolError> {
    if options.position.is_some() || options.existing == super::Existing::Replace {
        return Err(ToolError::usage(
            "an import from etcd takes neither --position nor --existing; it needs an empty \
             namespace",
        ));
    }
    let source = SourceAddress::parse(
        source,
        &options.target.tls,
        Password::find(options.from_password_file.as_deref(), FROM_PASSWORD)?,
    )?;
    let is_plaintext = !source.uses_tls() && !options.target_wants_tls();
    if is_plaintext && options.target.tls.resolve(false).is_err() {
        return Err(ToolError::usage(
            "TLS options require etcds:// or --to rediss://",
        ));
    }
    let server = options
        .own_flags()
        .resolve(&options.target, source.uses_tls())?;
    let (address, password, tls) = server.into_tcp().ok_or_else(|| {
        ToolError::usage("an import from etcd follows the leader over TCP; give a host and a port")
    })?;
    let mut target = TargetAddress {
        addresses: vec![address],
        tls,
        password,
        namespace: options.namespace.clone(),
    };
    let mut discards = options.restart;
    let mut has_connected = false;
    let mut retries = 0;
    loop {
        let session = Session::open(options, &source, &mut target, discards, stop);
        discards &= session.is_err();
        has_connected |= session.is_ok();
        let why = match session.and_then(Session::run) {
            Ok(outcome) => return Ok(outcome),
            Err(Failure::Fatal(error)) => return Err(error),
            Err(Failure::Interrupted) => break,
            Err(Failure::Transient(why)) => why,
            Err(Failure::Outdated(why)) => {
                discards = true;
                why
            }
        };
        retries += 1;
        if !has_connected || (retries > RETRIES_MAX && !options.follow) {
            return Err(ToolError::new(why));
        }
        eprintln!(
            "{why}; {}",
            if discards {
                "copying all keys again"
            } else {
                "retrying"
            }
        );
        std::thread::sleep(RETRY_DELAY);
        if stop.is_wanted() {
            break;
        }
    }
    eprintln!(
        "the target stays read-only; run this again to continue, or without --follow to finish"
    );
    Ok(Outcome::Stopped)
}

/// One connection to each side.
struct Session<'a> {
    options: &'a ImportOptions,
    stop: &'a Stop,
    source: Source,
    target: Target,
    /// The revision of the source that the target has, if it has a whole one.
    revision: Option<i64>,
    /// The leases in the target.
    leases: BTreeSet<i64>,
}

impl<'a> Session<'a> {
    fn open(
        options: &'a ImportOptions,
        source: &SourceAddress,
        target: &mut TargetAddress,
        discards: bool,
        stop: &'a Stop,
    ) -> Result<Self, Failure> {
        let source = Source::connect(source)?;
        let name = format!("etcd cluster {:x}", source.status()?.cluster_id);
        let (mut target, revision) = Target::begin(target, &name, discards)?;
        Ok(Session {
            options,
            stop,
            source,
            leases: target.leases()?,
            target,
            revision,
        })
    }

    fn run(mut self) -> Result<Outcome, Failure> {
        let start = match self.revision {
            Some(revision) => revision,
            None => self.copy()?,
        };
        let revision = self.catch_up(start)?;
        self.sync_leases()?;
        let mut ledger = Ledger::default();
        if self.options.no_verify {
            ledger.waive_comparison();
        } else {
            self.verify(revision, &mut ledger)?;
        }
        let latest = self.source.status()?.revision;
        if latest > revision {
            ledger.gap(format_args!(
                "the source has moved on to revision {latest}, and those changes are not in the \
                 target"
            ));
        }
        // After a failed verification, the target stays read-only.
        let judgment = ledger.judge("keys").map_err(|error| {
            Failure::Fatal(ToolError::new(format!(
                "{error}\nstart over with --restart"
            )))
        })?;
        self.target.control("END")?;
        println!(
            "imported revision {revision} with {} leases; the target now accepts writes\n{}",
            self.leases.len(),
            judgment.summary
        );
        Ok(judgment.outcome)
    }

    fn check_stop(&self) -> Result<(), Failure> {
        if self.stop.is_wanted() {
            Err(Failure::Interrupted)
        } else {
            Ok(())
        }
    }

    /// Returns the revision that it copied.
    fn copy(&mut self) -> Result<i64, Failure> {
        let revision = self.source.status()?.revision;
        let mut progress = Progress::new("import", None, self.options.quiet);
        let mut pages = self.source.pages(revision);
        let mut keys = 0;
        let mut bytes = 0;
        while let Some(page) = self.source.next_page(&mut pages)? {
            self.check_stop()?;
            self.add_leases(page.iter().map(|entry| entry.lease))?;
            self.target
                .load(revision, &page.iter().map(Change::Put).collect::<Vec<_>>())?;
            keys += page.len() as u64;
            bytes += page
                .iter()
                .map(|entry| (entry.key.len() + entry.value.len()) as u64)
                .sum::<u64>();
            progress.set(bytes, keys);
        }
        self.target.control("LOADED")?;
        progress.end();
        eprintln!("copied {keys} keys at revision {revision}");
        Ok(revision)
    }

    /// Applies the revisions after `revision`, up to the source's present one or, with `--follow`,
    /// for ever. Returns the last.
    fn catch_up(&mut self, mut revision: i64) -> Result<i64, Failure> {
        let goal = self.source.status()?.revision;
        if goal < revision {
            return Err(Failure::Outdated(format!(
                "the source has gone back from revision {revision} to {goal}"
            )));
        }
        let mut watch = self.source.watch(revision + 1)?;
        let mut report_at = Instant::now();
        while self.options.follow || revision < goal {
            self.check_stop()?;
            let events = self.source.next_events(&mut watch)?;
            self.add_leases(
                events
                    .iter()
                    .filter_map(|event| Some(event.kv.as_ref()?.lease)),
            )?;
            for events in events.chunk_by(|one, next| one.revision() == next.revision()) {
                let changes: Vec<Change<'_>> = events.iter().map(change_of).collect();
                let previous = std::mem::replace(&mut revision, events[0].revision());
                self.target.apply(revision, previous, &changes)?;
            }
            self.target.flush()?;
            if self.options.follow && Instant::now() >= report_at {
                self.sync_leases()?;
                let behind = (self.source.status()?.revision - revision).max(0);
                if !self.options.quiet {
                    eprintln!("following at revision {revision}, {behind} behind");
                }
                report_at = Instant::now() + REPORT_EVERY;
            }
        }
        Ok(revision)
    }

    fn add_leases(&mut self, ids: impl Iterator<Item = i64>) -> Result<(), Failure> {
        let new: BTreeSet<i64> = ids
            .filter(|id| *id != 0 && !self.leases.contains(id))
            .collect();
        let ids = Vec::from_iter(new);
        self.target
            .set_leases(ids.iter().copied().zip(self.source.granted_ttls_ms(&ids)?))?;
        self.leases.extend(ids);
        Ok(())
    }

    /// No watch reports leases, so those without keys and those that have ended are found by
    /// listing.
    fn sync_leases(&mut self) -> Result<(), Failure> {
        let current = self.source.leases()?;
        self.add_leases(current.iter().copied())?;
        self.target
            .set_leases(self.leases.difference(&current).map(|id| (*id, 0)))?;
        self.leases = self.target.leases()?;
        Ok(())
    }

    /// Compares every key with its value, revisions, version and lease, up to the first difference.
    fn verify(&mut self, revision: i64, ledger: &mut Ledger) -> Result<(), Failure> {
        ledger.expect(self.source.key_count(revision)?);
        let mut pages = self.source.pages(revision);
        let mut found = Vec::<KeyValue>::new().into_iter();
        let mut cursor = Some(vec![0]);
        let mut next_found = |target: &mut Target| {
            while let Some(start) = cursor.take_if(|_| found.len() == 0) {
                let page;
                (page, cursor) = target.page(&start)?;
                found = page.into_iter();
            }
            Ok(found.next())
        };
        while let Some(page) = self.source.next_page(&mut pages)? {
            self.check_stop()?;
            for expected in &page {
                if next_found(&mut self.target)?.as_ref() != Some(expected) {
                    ledger.differ(expected.key.escape_ascii());
                    return Ok(());
                }
                ledger.done(1);
                ledger.equal(1);
            }
        }
        if let Some(extra) = next_found(&mut self.target)? {
            ledger.differ(extra.key.escape_ascii());
        }
        Ok(())
    }
}

fn change_of(event: &Event) -> Change<'_> {
    event
        .kv
        .as_ref()
        .filter(|_| event.r#type() == EventType::Put)
        .map_or(Change::Delete(event.key()), Change::Put)
}
