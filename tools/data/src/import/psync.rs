//! Imports from a running server as its replica: a snapshot, then the command stream.
//!
//! The source disconnects an importer that falls behind by more than
//! `client-output-buffer-limit replica`.

use super::checkpoint::{Position, PositionFile};
use super::commands::Commands;
use super::probe::{Scan, query, select};
use super::verify::{KeyState, Verdict};
use super::{Import, ImportOptions};
use crate::server::is_same_process;
use crate::value::{Decoded, Entry};
use crate::{Outcome, Stop, ToolError};
use client::{Stream, TlsConfig};
use shards::rdb::Reader;
use std::collections::HashSet;
use std::io::{BufReader, Write};
use std::time::{Duration, Instant};
use upstream::{Address, Answer, Next, Password, Peer, Requests, announce_capabilities};
use wire::put_request;

/// The read timeout on the command stream, after which periodic work runs.
const WAIT: Duration = Duration::from_millis(100);
/// The interval between `REPLCONF ACK`s. The source drops a replica after a minute of silence.
const ACKNOWLEDGE_EVERY: Duration = Duration::from_secs(1);
/// How often a key that differs or keeps changing is compared.
const ATTEMPTS: usize = 3;

/// Imports from `address` until it is caught up, or with `--follow` until interrupted.
pub(crate) fn run(
    options: &ImportOptions,
    address: &Address,
    password: Option<&Password>,
    tls: Option<&TlsConfig>,
    file: PositionFile,
    stop: Stop,
) -> Result<Outcome, ToolError> {
    let found = file.load()?.filter(|_| !options.restart);
    let place = format!("redis://{address}");
    let resumed = match found {
        Some(found) if found.source.split(' ').next() != Some(&place) => {
            return Err(ToolError::new(
                "the position file belongs to another source; start over with --restart",
            ));
        }
        Some(found) if found.unsure => {
            return Err(ToolError::new(
                "the previous import ended during command replay and cannot be resumed; empty the \
                 target and use --restart",
            ));
        }
        found => found,
    };
    let continues = resumed.is_some();
    let position = resumed.unwrap_or_else(|| Position::start(place.clone()));
    let advice = "give the source's password with --from-password-file or COREWHEEL_FROM_PASSWORD";
    let endpoint = client::Endpoint::Tcp {
        host: address.host.clone(),
        port: address.port,
    };
    let user = address.user.as_deref();
    let mut control = Peer::open_at("source", &endpoint, user, password, tls, advice)?;
    let is_partial = crate::partial::detect(&mut control)?;
    let master = Peer::open("source", address, password, tls)?;
    let mut import = Import::connect(options, stop, file, position, None)?;
    if is_same_process(
        &mut control,
        import.pipeline.peer(&mut import.position.tally)?,
    )? {
        return Err(ToolError::usage(
            "the source and the target are the same server; name the target with --host and --port",
        ));
    }
    if import.occupied && !continues && !import.replace {
        return Err(ToolError::usage(
            "the target is not empty and replicated commands may overwrite its keys; empty it or \
             pass --existing replace",
        ));
    }
    import.request_guard()?;
    // An earlier run restored all expiry times when it stopped.
    import.position.suspension.horizon_ms = 0;
    import.advance_horizon()?;
    let outcome = begin(&mut import, master, &place).and_then(|requests| {
        let Some(requests) = requests else {
            return import.resume_expiry().map(|()| stopped(&import));
        };
        let commands = Commands::new(import.position.db);
        let now = Instant::now();
        Live {
            import: &mut import,
            control,
            requests,
            commands,
            acknowledged: now,
            polled: now,
            unchanged: HashSet::new(),
            resumed: continues,
        }
        .run(options)
    });
    let outcome = outcome.inspect_err(|_| import.abort_replay())?;
    Ok(if is_partial && !options.partial {
        crate::partial::incomplete(outcome)
    } else {
        outcome
    })
}

fn stopped(import: &Import) -> Outcome {
    import.progress.end();
    print!("{}", import.position.tally.text());
    println!("interrupted during the snapshot; the import must start over");
    Outcome::Stopped
}

/// Sends `PSYNC`, and either loads the snapshot or resumes an earlier import. Returns `None` if a
/// signal interrupted it.
fn begin(
    import: &mut Import,
    mut master: Peer,
    place: &str,
) -> Result<Option<Requests<BufReader<Stream>>>, ToolError> {
    announce_capabilities(&mut master)?;
    let from = import
        .position
        .source
        .split_once(' ')
        .map(|(_, id)| id.to_owned());
    let mut ask = Vec::new();
    match &from {
        Some(id) => put_request(
            &mut ask,
            &[
                b"PSYNC",
                id.as_bytes(),
                (import.position.at + 1).to_string().as_bytes(),
            ],
        ),
        None => put_request(&mut ask, &[b"PSYNC", b"?", b"-1"]),
    }
    master.send(&ask)?;
    let answer = master.spoken_line()?;
    let words: Vec<&str> = answer.split(' ').collect();
    match words[..] {
        ["+CONTINUE"] => {}
        ["+CONTINUE", id] => import.position.source = format!("{place} {id}"),
        ["+FULLRESYNC", id, offset] => {
            if from.is_some() && !import.replace {
                return Err(ToolError::new(
                    "the source's backlog no longer covers the saved position; start over with \
                     --restart",
                ));
            }
            let offset = offset.parse().map_err(|_| master.nonsense())?;
            import.position.db = 0;
            if !read_keys(import, &mut master)? {
                return Ok(None);
            }
            import.position.at = offset;
            import.position.keys = None;
            import.position.source = format!("{place} {id}");
        }
        _ => return Err(master.refused(answer.trim_start_matches('-')).into()),
    }
    Ok(Some(Requests::new(master.input, import.position.at)))
}

/// Imports the source's snapshot. Returns false if a signal interrupted it.
fn read_keys(import: &mut Import, master: &mut Peer) -> Result<bool, ToolError> {
    let head = master.spoken_line()?;
    let mut reader = Reader::begin(&mut master.input)
        .map_err(|error| ToolError::new(format!("cannot read the source's snapshot: {error}")))?;
    if !import.keys(&mut reader)? {
        return Ok(false);
    }
    let bytes = reader.position().at;
    master.end_keys(&head, bytes)?;
    Ok(true)
}

/// Replays and verifies the source's command stream.
struct Live<'a> {
    import: &'a mut Import,
    /// A second connection to the source, for queries.
    control: Peer,
    requests: Requests<BufReader<Stream>>,
    commands: Commands,
    acknowledged: Instant,
    /// When the expiry horizon was last maintained.
    polled: Instant,
    /// The keys under comparison that no command has named since they were read from the source.
    unchanged: HashSet<Vec<u8>>,
    /// An earlier run was stopped, so keys that the source renewed may have expired in the target
    /// since.
    resumed: bool,
}

impl Live<'_> {
    fn run(mut self, options: &ImportOptions) -> Result<Outcome, ToolError> {
        self.acknowledge()?;
        self.import.begin_commands()?;
        let goal = self.offset()?;
        let mut whole = self.reach(goal)?;
        if whole && !options.no_verify {
            whole = self.verify()?;
        }
        if whole && options.follow && self.import.verification.summary().is_ok() {
            eprintln!(
                "caught up at offset {}; following until interrupted",
                self.import.position.at
            );
            self.reach(u64::MAX)?;
        }
        self.import.pause()?;
        self.acknowledge()?;
        self.import.resume_expiry()?;
        self.import.progress.end();
        print!("{}", self.import.position.tally.text());
        if !whole {
            println!("interrupted before catching up");
            return Ok(Outcome::Stopped);
        }
        self.import.print_verification(!options.no_verify)?;
        Ok(self.import.outcome())
    }

    /// The source's current replication offset.
    fn offset(&mut self) -> Result<u64, ToolError> {
        let text = self.control.info("replication")?;
        let found = text
            .lines()
            .find_map(|line| line.strip_prefix("master_repl_offset:"));
        found
            .and_then(|text| text.trim().parse().ok())
            .ok_or_else(|| self.control.nonsense().into())
    }

    /// Applies commands until the stream reaches offset `goal`. Returns false if a signal
    /// interrupted it.
    fn reach(&mut self, goal: u64) -> Result<bool, ToolError> {
        self.wait_up_to(WAIT)?;
        while self.import.position.at < goal {
            if self.import.stop.is_wanted() {
                return Ok(false);
            }
            self.step()?;
        }
        self.import
            .pipeline
            .drain(&mut self.import.position.tally)?;
        Ok(true)
    }

    fn wait_up_to(&mut self, time: Duration) -> Result<(), ToolError> {
        self.requests
            .input()
            .get_ref()
            .set_read_timeout(Some(time))
            .map_err(ToolError::step("cannot set a timeout"))
    }

    /// Applies the next command, waiting up to [`WAIT`] for one.
    fn step(&mut self) -> Result<(), ToolError> {
        let next = self.requests.read_next()?;
        let import = &mut *self.import;
        match next {
            Next::Command => {
                let args = self.requests.args();
                let wants_ack = self.commands.take(self.requests.raw(), args, import)?;
                if !self.unchanged.is_empty() {
                    if matches!(
                        &args.get(0).to_ascii_uppercase()[..],
                        b"FLUSHALL" | b"FLUSHDB" | b"SWAPDB"
                    ) {
                        self.unchanged.clear();
                    }
                    for arg in args.iter_from(1) {
                        self.unchanged.remove(arg);
                    }
                }
                if !self.commands.in_transaction() {
                    import.position.at = self.requests.at();
                    import.position.db = self.commands.db;
                }
                import.check_progress(import.position.at);
                if wants_ack {
                    self.acknowledge()?;
                }
            }
            // The stream is idle, so send the buffered requests now.
            Next::Quiet => import.pipeline.drain(&mut import.position.tally)?,
            Next::End(_) => {
                return Err(ToolError::new(
                    "the source closed the connection; check its log and \
                     client-output-buffer-limit",
                ));
            }
        }
        if self.acknowledged.elapsed() >= ACKNOWLEDGE_EVERY {
            self.acknowledge()?;
        }
        if self.polled.elapsed() >= WAIT {
            self.import.advance_horizon()?;
            self.polled = Instant::now();
        }
        Ok(())
    }

    /// Acknowledges to the source only the offset that the target has applied.
    fn acknowledge(&mut self) -> Result<(), ToolError> {
        self.acknowledged = Instant::now();
        self.import
            .pipeline
            .drain(&mut self.import.position.tally)?;
        let mut request = Vec::new();
        put_request(
            &mut request,
            &[
                b"REPLCONF",
                b"ACK",
                self.import.position.at.to_string().as_bytes(),
            ],
        );
        self.requests
            .input()
            .get_mut()
            .write_all(&request)
            .map_err(ToolError::step("the source"))
    }

    /// Compares both servers while the source keeps changing. Returns false if a signal interrupted
    /// it.
    fn verify(&mut self) -> Result<bool, ToolError> {
        let mut scan = Scan::new(&mut self.control)?;
        while let Some((db, keys)) = scan.next_page(&mut self.control)? {
            if !self.compare(db, keys, self.resumed)? {
                return Ok(false);
            }
        }
        // Clients may have written to the target between two runs.
        if !self.import.position.started_empty || self.resumed || self.import.rules.denies_scan {
            return Ok(true);
        }
        let mut scan = Scan::new(self.target()?)?;
        while let Some((db, keys)) = scan.next_page(self.target()?)? {
            select(&mut self.control, db)?;
            let is_extra = query(&mut self.control, b"EXISTS", &keys, |reply| {
                reply == Answer::Integer(0)
            })?;
            let extra = keys
                .into_iter()
                .zip(is_extra)
                .filter_map(|(key, is_extra)| is_extra.then_some(key))
                .collect();
            if !self.compare(db, extra, false)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn target(&mut self) -> Result<&mut Peer, ToolError> {
        self.import.pipeline.peer(&mut self.import.position.tally)
    }

    /// Applies the stream up to the source's current offset. Afterwards, `unchanged` holds those of
    /// `keys` that it did not touch.
    fn catch_up(&mut self, keys: &[Vec<u8>]) -> Result<bool, ToolError> {
        self.unchanged = keys.iter().cloned().collect();
        let goal = self.offset()?;
        Ok(self.reach(goal)? && !self.import.stop.is_wanted())
    }

    /// Reads keys from the source, catches up, and compares those that did not change meanwhile.
    /// Retries the others.
    fn compare(
        &mut self,
        db: u32,
        mut keys: Vec<Vec<u8>>,
        repairs: bool,
    ) -> Result<bool, ToolError> {
        for attempt in 1..=ATTEMPTS {
            let expected = KeyState::fetch(&mut self.control, db, &keys)?;
            if !self.catch_up(&keys)? {
                return Ok(false);
            }
            let found = KeyState::fetch(self.target()?, db, &keys)?;
            let unchanged = std::mem::take(&mut self.unchanged);
            let mut differs = false;
            for ((key, expected), found) in std::mem::take(&mut keys)
                .into_iter()
                .zip(expected)
                .zip(found)
            {
                let verdict = if unchanged.contains(&key) {
                    expected.compare(found, !self.import.rules.affects(db))
                } else {
                    Verdict::Unchecked
                };
                match verdict {
                    Verdict::Differs(_) if attempt < ATTEMPTS => {
                        differs = true;
                        if repairs {
                            self.copy_again(db, &key)?;
                        }
                        keys.push(key);
                    }
                    Verdict::Unchecked if attempt < ATTEMPTS => keys.push(key),
                    _ => self.import.verification.record(db, &key, verdict),
                }
            }
            if keys.is_empty() {
                break;
            }
            if differs {
                // A source with several shards may report an offset that lags its latest writes.
                self.step()?;
            }
        }
        self.acknowledge().map(|()| true)
    }

    /// Copies a key from the source, unless it changes meanwhile.
    fn copy_again(&mut self, db: u32, key: &[u8]) -> Result<(), ToolError> {
        let replies = (
            self.control.call(&[b"DUMP", key])?,
            self.control.call(&[b"PEXPIRETIME", key])?,
        );
        if let (Answer::Bulk(payload), Answer::Integer(at_ms @ -1..)) = replies
            && let Some(value) = Decoded::of(&payload)
            && self.catch_up(&[key.to_vec()])?
            && self.unchanged.remove(key)
        {
            self.import.store(
                Entry {
                    db,
                    key,
                    value: value.value(),
                    expires_at_ms: at_ms.try_into().ok(),
                },
                shards::rdb::KeyUsage::default(),
                true,
            )?;
        }
        Ok(())
    }
}
