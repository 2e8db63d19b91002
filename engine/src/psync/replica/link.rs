//! The thread that connects to the primary, synchronizes, applies the command stream and
//! acknowledges its offset every second.
//!
//! After a disconnect it tries a partial resync and falls back to a full sync.

use super::applier::Applier;
use super::offset::{Action, Backoff, OffsetTracker, StreamPosition, SyncStart};
use super::read_ahead::ReadAhead;
use super::relay::Relay;
use super::{Config, FailoverState, LinkUpdate, ReplicaControl, Server, Stage, now_ms};
use crate::psync::notes;
use persistence::replica_state::StateFile;
use shards::rdb::{Entry, Item, ReadError, Reader, Value};
use std::cell::Cell;
use std::io::{self, BufRead, BufReader, Write};
use std::path::PathBuf;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};
use telemetry::logging::{UserData, hides_user_data};
use upstream::{
    Address, Next, Password, Peer, Requests, Storing, UpstreamError, announce_capabilities,
    stream_database,
};
use wire::put_request;

/// The read timeout, after which the periodic checks run.
const WAIT: Duration = Duration::from_millis(100);
const ACKNOWLEDGE_EVERY: Duration = Duration::from_secs(1);
/// Keys or commands between two periodic checks.
const CHECK_EVERY: u32 = 256;
/// The delay after a full sync that will keep failing until the operator changes something.
const PERMANENT_FAILURE_PAUSE: Duration = Duration::from_secs(3600);
/// How much of a full sync is validated before existing data is discarded.
const READ_AHEAD_BYTES: usize = 256 * 1024 * 1024;
/// The longest delay after failed full syncs. Each attempt makes the primary fork.
const SYNC_DELAY_MAX: Duration = Duration::from_secs(300);
/// How long writes stay paused for the target of a failover that does not answer.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(3);
/// The reply to `PSYNC ... FAILOVER` from a server that has taken over already.
const ALREADY_PRIMARY: &str = "can't be sent to a master";
/// The interval for polling whether all cores have become replicas.
const CORES_POLL_INTERVAL: Duration = Duration::from_millis(1);

/// Starts the link thread. `port` is this server's listening port and `dir` its data directory.
pub(crate) fn start(server: &Arc<impl Server>, port: u16, dir: Option<PathBuf>) -> io::Result<()> {
    server.control().register_thread(dir.clone());
    let link = Link {
        server: server.clone(),
        port,
        dir,
        position: None,
        primary_epoch: 0,
        saved_config: None,
        failed_permanently: false,
        sync_delay: Duration::ZERO,
        sync_failed: false,
        is_handover_unanswered: false,
        has_saved_skip: Cell::new(false),
    };
    thread::Builder::new()
        .name("follower".into())
        .spawn(move || link.run())
        .map(drop)
}

struct Link {
    server: Arc<dyn Server>,
    port: u16,
    dir: Option<PathBuf>,
    /// The applied position, if known.
    position: Option<StreamPosition>,
    /// See [`Config::primary_epoch`].
    primary_epoch: u64,
    /// The number of the configuration for which the state file was written.
    saved_config: Option<u64>,
    /// The last full sync contained a database that does not exist here.
    failed_permanently: bool,
    /// Whether the last attempt started a full sync and did not finish it.
    sync_failed: bool,
    /// The delay after the last failed full sync; it quadruples each time.
    sync_delay: Duration,
    /// The target of a failover may have taken over, so this server must not resume writes.
    is_handover_unanswered: bool,
    /// The state file records that the dataset lacks some of the primary's.
    has_saved_skip: Cell<bool>,
}

impl Link {
    fn run(mut self) {
        let mut backoff = Backoff::default();
        let mut pause = Duration::ZERO;
        let mut last_logged = String::new();
        while !self.server.is_stopping() {
            let config = self.server.control().next(pause);
            pause = Duration::ZERO;
            let followed = self.follow(&config);
            let was_up = self.server.control().is_up();
            self.server.control().deactivate();
            self.server.control().update_report(|report| {
                report.down_ms = if was_up { now_ms() } else { report.down_ms };
                report.stage = Stage::Waiting;
            });
            if !self.server.control().is_current(config.number) || self.server.is_stopping() {
                continue;
            }
            if was_up {
                backoff = Backoff::default();
                last_logged = String::new();
            }
            if let Err(error) = followed {
                if self.is_handing_over() && !self.is_handover_unanswered {
                    let update = LinkUpdate::HandoverFailed(error.text.clone());
                    self.server.control().update_coordinator(update);
                }
                self.server
                    .control()
                    .update_report(|report| report.trouble.clone_from(&error.text));
                // Log each error once, not on every retry.
                if last_logged != error.text {
                    tracing::warn!("replicating from {}: {error}", config.origin);
                    last_logged = error.text;
                }
                pause = if self.failed_permanently {
                    PERMANENT_FAILURE_PAUSE
                } else if self.sync_failed {
                    self.sync_delay =
                        (self.sync_delay * 4).clamp(Duration::from_secs(1), SYNC_DELAY_MAX);
                    self.sync_delay
                } else {
                    backoff.next()
                };
            }
        }
    }

    fn is_handing_over(&self) -> bool {
        self.server.control().failover_state() == FailoverState::HandingOver
    }

    /// Replicates until the connection breaks or the primary changes.
    fn follow(&mut self, config: &Config) -> Result<(), UpstreamError> {
        self.failed_permanently = false;
        self.sync_failed = false;
        if self.saved_config != Some(config.number) {
            self.sync_delay = Duration::ZERO;
            self.is_handover_unanswered = false;
            self.become_replica(config)?;
        }
        let server = self.server.clone();
        let following = server.control();
        if !following.is_current(config.number) || server.is_stopping() {
            return Ok(());
        }
        if std::mem::replace(&mut self.primary_epoch, config.primary_epoch) != config.primary_epoch
        {
            self.position = following.take_own_position();
        }
        following.update_report(|report| report.stage = Stage::Connecting);
        let mut master = self.connect(config)?;
        if !following.register_stream(
            config.number,
            master
                .input
                .get_ref()
                .socket()
                .try_clone()
                .map(Into::into)
                .map_err(UpstreamError::step("replication socket"))?,
        ) {
            return Ok(());
        }
        // If the ACL denies `INFO`, an out-of-range database is detected during the sync instead.
        if let Ok(databases) = master.key_counts() {
            databases
                .iter()
                .try_for_each(|(db, _)| check_database(*db, config))?;
        }
        let begun = self.send_psync(&mut master)?;
        let Some(mut applier) = self.applier(config)? else {
            return Ok(());
        };
        let track = match begun {
            SyncStart::Partial(position) => {
                let is_other_history =
                    |known: &mut StreamPosition| known.is_mid_scan && known.id != position.id;
                if self.position.take_if(is_other_history).is_some() {
                    return Err(UpstreamError::new(
                        "the primary changed during a full sync, so another one is needed",
                    ));
                }
                tracing::info!(
                    "replicating from {}: partial resync at offset {}",
                    config.origin,
                    position.offset
                );
                applier.put_command(&[b"SELECT", position.db.to_string().as_bytes()])?;
                OffsetTracker::new(position)
            }
            SyncStart::Full(mut position) => {
                self.position = None;
                following.update_coordinator(LinkUpdate::Diverged);
                following.update_report(|report| report.stage = Stage::Syncing);
                let taken = self.load_rdb(config, &mut master, &mut applier, &mut position);
                self.sync_failed = taken.is_err();
                if !matches!(taken, Ok(true)) {
                    // No command of this sync may be applied after the next step.
                    applier.finish();
                    return taken.map(drop);
                }
                self.sync_delay = Duration::ZERO;
                OffsetTracker::new(position)
            }
        };
        // After a hot restart, no other server has this stream.
        let is_relayed = !config.origin.is_before();
        if is_relayed {
            following.update_coordinator(LinkUpdate::Connected {
                id: track.position.id.clone(),
                offset: track.position.offset,
            });
        }
        following.update_report(|report| {
            report.stage = Stage::Connected;
            report.heard_ms = now_ms();
            report.id = track.position.id.clone();
            report.offset = track.position.offset;
            report.trouble.clear();
        });
        let mut stream = Stream {
            requests: Requests::new(master.input, track.position.offset),
            relay: is_relayed.then(|| Relay::new(track.position.offset)),
            track,
            applier,
            acknowledged: Instant::now(),
            is_ack_requested: false,
        };
        let result = self.apply_stream(config, &mut stream);
        // Unless every queued command was applied, the position is unknown.
        let is_applied = stream.applier.finish();
        stream.track.position.has_skipped |= stream.applier.has_skipped();
        self.position = is_applied.then(|| stream.track.position.clone());
        stream.flush_relay(following);
        if !self.position.as_ref().is_some_and(StreamPosition::is_exact) {
            following.update_coordinator(LinkUpdate::Diverged);
        }
        following.update_report(|report| {
            report.offset = self.position.as_ref().map_or(0, |position| position.offset)
        });
        result
    }

    /// Waits until all cores have recovered and become replicas, then writes the state file.
    fn become_replica(&mut self, config: &Config) -> Result<(), UpstreamError> {
        while !self.server.all_follow() || self.server.control().is_demoting() {
            if !self.server.control().is_current(config.number) || self.server.is_stopping() {
                return Ok(());
            }
            thread::sleep(CORES_POLL_INTERVAL);
        }
        let Some(mut applier) = self.applier(config)? else {
            return Ok(());
        };
        // Chained replicas reconnect, and must wait until this server has synced. The target of a
        // failover may still be receiving the end of the stream.
        if !self.is_handing_over() {
            applier.put_command(&[b"CLIENT", b"KILL", b"TYPE", b"replica"])?;
            applier.drain()?;
        }
        self.save_state(config, self.server.control().is_half())?;
        self.saved_config = Some(config.number);
        drop(applier);
        self.server.control().deactivate();
        Ok(())
    }

    fn save_state(&self, config: &Config, is_half: bool) -> Result<(), UpstreamError> {
        let state_file = StateFile {
            origin: config.origin.clone(),
            is_half,
            has_skipped: self.server.control().skipped().since_full_sync() > 0,
        };
        state_file
            .save(self.dir.as_deref())
            .map_err(UpstreamError::step(
                "cannot write the replication state file",
            ))?;
        self.has_saved_skip.set(state_file.has_skipped);
        Ok(())
    }

    /// Waits until the queued commands are applied, then sends `REPLCONF ACK`.
    fn acknowledge(&self, config: &Config, stream: &mut Stream) -> Result<(), UpstreamError> {
        stream.applier.drain()?;
        self.save_first_skip(config)?;
        stream.send_ack()
    }

    /// A restart must not forget that some of the primary's writes are missing.
    fn save_first_skip(&self, config: &Config) -> Result<(), UpstreamError> {
        if self.has_saved_skip.get() || self.server.control().skipped().since_full_sync() == 0 {
            return Ok(());
        }
        self.save_state(config, false)
    }

    fn applier(&self, config: &Config) -> Result<Option<Applier>, UpstreamError> {
        let socket = self
            .server
            .control()
            .activate(config.number)
            .map_err(UpstreamError::step("cannot create a socket pair"))?;
        let skipped = self.server.control().skipped();
        Ok(socket.map(|socket| Applier::new(socket, skipped.clone())))
    }

    /// Connects and performs the handshake.
    fn connect(&self, config: &Config) -> Result<Peer, UpstreamError> {
        let mut master = if config.origin.is_before() {
            let handoff = self
                .server
                .control()
                .take_handoff()
                .ok_or_else(|| UpstreamError::new("the previous process has exited"))?;
            Peer::over(client::Stream::plain(handoff), "previous process")
        } else {
            let user = Some(config.user.clone()).filter(|user| !user.is_empty());
            let address = Address {
                host: config.origin.host.clone(),
                port: config.origin.port,
                user,
            };
            let password = config
                .password
                .as_ref()
                .map(|secret| Password(secret.bytes().to_vec()));
            let tls = config.tls.clone().map_err(UpstreamError::new)?;
            let mut master = Peer::dial("master", &address, config.from, tls.as_ref())?;
            if self.is_handing_over() {
                master
                    .set_silence_max(HANDOVER_TIMEOUT)
                    .map_err(UpstreamError::step("replication socket"))?;
                // Any reply shows that it runs.
                master.call(&[b"PING"])?;
            }
            // The same text as in the Redis log, which operators search for.
            master
                .log_in(&address, password.as_ref())
                .map_err(|error| {
                    UpstreamError::new(format!("Unable to AUTH to MASTER: {error}"))
                })?;
            master
        };
        master
            .set_silence_max(config.timeout)
            .map_err(UpstreamError::step("replication socket"))?;
        master.demand(&[b"PING"])?;
        // Old servers reject some of these options and work without them.
        master.call(&[
            b"REPLCONF",
            b"listening-port",
            config
                .announced_port
                .unwrap_or(self.port)
                .to_string()
                .as_bytes(),
        ])?;
        if !config.announced_host.is_empty() {
            master.call(&[b"REPLCONF", b"ip-address", config.announced_host.as_bytes()])?;
        }
        announce_capabilities(&mut master)?;
        // A hot restart transfers all system records by itself.
        if !config.origin.is_before() {
            master.call(&[b"REPLCONF", b"capa", notes::CAPABILITY])?;
        }
        Ok(master)
    }

    /// Sends `PSYNC`, with the applied position if it is known. During a failover, that promotes
    /// the other server.
    fn send_psync(&mut self, master: &mut Peer) -> Result<SyncStart, UpstreamError> {
        let (id, next_offset) = match &self.position {
            Some(position) => (position.id.clone(), (position.offset + 1).to_string()),
            None => ("?".to_owned(), "-1".to_owned()),
        };
        let mut words: Vec<&[u8]> = vec![b"PSYNC", id.as_bytes(), next_offset.as_bytes()];
        let is_handover = self.is_handing_over();
        if is_handover {
            words.push(b"FAILOVER");
            // Redis and Valkey ignore further arguments.
            if self.server.control().is_failover_forced() {
                words.push(b"FORCE");
            }
        }
        let mut request = Vec::new();
        put_request(&mut request, &words);
        self.is_handover_unanswered = is_handover;
        master.send(&request)?;
        let answer = master.spoken_line()?;
        let begun = SyncStart::of(&answer, self.position.as_ref());
        // If the target is a primary, an earlier attempt or an operator has promoted it.
        if is_handover && (begun.is_ok() || answer.contains(ALREADY_PRIMARY)) {
            self.server
                .control()
                .update_coordinator(LinkUpdate::HandedOver);
        } else {
            self.is_handover_unanswered = false;
        }
        begun.map_err(|why| master.refused(&why))
    }

    /// Parses up to [`READ_AHEAD_BYTES`] of the primary's snapshot without applying it.
    fn validate(&mut self, config: &Config, input: impl BufRead) -> Result<(), UpstreamError> {
        let mut reader = Reader::begin(input).map_err(unreadable)?;
        loop {
            match reader.next() {
                Ok(Item::End) => return Ok(()),
                Ok(Item::Key(entry)) => check_database(entry.db, config)
                    .inspect_err(|_| self.failed_permanently = true)?,
                Ok(_) => {}
                Err(ReadError::Ended { at }) if at == READ_AHEAD_BYTES as u64 => return Ok(()),
                Err(error) => return Err(unreadable(describe(&reader, &error))),
            }
            let synced_bytes = reader.position().at;
            self.server.control().update_report(|report| {
                report.synced_bytes = synced_bytes;
                report.heard_ms = now_ms();
            });
        }
    }

    /// Replaces the dataset with the primary's snapshot. Returns false if the sync was cancelled.
    fn load_rdb(
        &mut self,
        config: &Config,
        master: &mut Peer,
        applier: &mut Applier,
        start: &mut StreamPosition,
    ) -> Result<bool, UpstreamError> {
        let server = self.server.clone();
        let following = server.control();
        let head = master.spoken_line()?;
        let mut input = ReadAhead::new(&mut master.input, READ_AHEAD_BYTES);
        if !following.is_half() && applier.has_keys()? {
            self.validate(config, &mut input)?;
        }
        if !following.is_current(config.number) {
            return Ok(false);
        }
        let mut reader = Reader::begin(input.rewind()).map_err(unreadable)?;
        tracing::info!(
            "replicating from {}: loading its snapshot in place of the current data",
            config.origin
        );
        let was_half = following.is_half();
        self.save_state(config, true)?;
        following.remember(true);
        if let Err(error) = applier.empty() {
            if !was_half && applier.is_data_intact() {
                // The flush was rejected for lack of WAL space, so the dataset is still complete.
                self.save_state(config, false)?;
                following.remember(false);
            }
            return Err(error);
        }
        let mut db = 0;
        let mut processed = 0u32;
        loop {
            processed += 1;
            if processed.is_multiple_of(CHECK_EVERY) {
                let synced_bytes = reader.position().at;
                following.update_report(|report| {
                    report.synced_bytes = synced_bytes;
                    report.heard_ms = now_ms();
                });
                if !following.is_current(config.number) {
                    return Ok(false);
                }
            }
            let (item, usage) = match reader.next_with_usage() {
                Ok(found) => found,
                Err(error) => return Err(unreadable(describe(&reader, &error))),
            };
            match item {
                Item::About { name, value } => {
                    start.db = stream_database(name, value).unwrap_or(start.db);
                    start.is_mid_scan |= name == notes::MID_SCAN_FIELD.as_bytes();
                }
                Item::Sizes { .. } => {}
                Item::Library(code) => {
                    applier.put_command(&[b"FUNCTION", b"LOAD", b"REPLACE", code])?
                }
                Item::ModuleData => {
                    let Some(definitions) = reader.search_definitions() else {
                        applier.log_skipped("module data", "modules are not supported");
                        continue;
                    };
                    // Redis has indexes only in database 0.
                    db = 0;
                    applier.put_command(&[b"SELECT", b"0"])?;
                    for command in definitions {
                        let words: Vec<&[u8]> = command.iter().map(Vec::as_slice).collect();
                        if words[0] == b"FT.CREATE" {
                            // An earlier sync may have left another definition.
                            applier.put_command(&[b"FT.DROPINDEX", words[1]])?;
                        }
                        applier.put_command(&words)?;
                    }
                }
                Item::Key(Entry {
                    db: of,
                    key,
                    value,
                    expires_at_ms,
                }) => {
                    let mut raw = Vec::new();
                    // A server that replicates is standalone, so it accepts use counts.
                    let storing = Storing {
                        expires_at_ms,
                        replaces: true,
                        usage,
                        ..Storing::default()
                    };
                    storing.put_value(&mut raw, key, &value);
                    if let Value::Other(kind) = value {
                        applier.report_skipped(
                            reader.type_name(kind),
                            kind.reason(),
                            &UserData(reader.key_label()).to_string(),
                        );
                        continue;
                    }
                    if of != db {
                        // Every retry would fail the same way, so avoid repeated full syncs.
                        check_database(of, config)
                            .inspect_err(|_| self.failed_permanently = true)?;
                        applier.put_command(&[b"SELECT", of.to_string().as_bytes()])?;
                        db = of;
                    }
                    applier.put(b"RESTORE", &raw)?;
                }
                Item::End => break,
            }
        }
        let bytes = reader.position().at;
        drop(reader);
        master.end_keys(&head, bytes)?;
        applier.put_command(&[b"SELECT", start.db.to_string().as_bytes()])?;
        applier.drain()?;
        if config.logs {
            // Otherwise the state file could say "complete" after a crash that loses some keys.
            applier.make_durable()?;
        }
        self.save_state(config, false)?;
        following.remember(false);
        tracing::info!("replicating from {}: full sync finished", config.origin);
        Ok(true)
    }

    /// Applies the command stream until the connection breaks or is no longer needed.
    fn apply_stream(&self, config: &Config, stream: &mut Stream) -> Result<(), UpstreamError> {
        let following = self.server.control();
        stream
            .requests
            .input()
            .get_ref()
            .set_read_timeout(Some(WAIT))
            .map_err(UpstreamError::step("replication socket"))?;
        self.acknowledge(config, stream)?;
        let mut last_received = Instant::now();
        let mut processed = 0u32;
        loop {
            let mut next = stream.requests.next_here()?;
            if next == Next::Quiet {
                // Send the batch before blocking on the primary.
                stream.flush_relay(following);
                stream.applier.flush()?;
                next = stream.requests.read_next()?;
            }
            match next {
                Next::Command => {
                    stream.take()?;
                    self.save_first_skip(config)?;
                    if std::mem::take(&mut stream.is_ack_requested) {
                        self.acknowledge(config, stream)?;
                    }
                    if stream.relay.as_ref().is_some_and(Relay::is_full) {
                        stream.flush_relay(following);
                    }
                    last_received = Instant::now();
                    processed += 1;
                    if !processed.is_multiple_of(CHECK_EVERY)
                        && stream.acknowledged.elapsed() < ACKNOWLEDGE_EVERY
                    {
                        continue;
                    }
                }
                Next::Quiet => stream.applier.drain()?,
                Next::End(_) if config.origin.is_before() => return Ok(()),
                Next::End(_) => {
                    return Err(UpstreamError::new("the primary closed the connection"));
                }
            }
            if last_received.elapsed() > following.repl_timeout() {
                return Err(UpstreamError::new(
                    "no data from the primary within repl-timeout",
                ));
            }
            if !following.is_current(config.number) {
                return Ok(());
            }
            if stream.acknowledged.elapsed() >= ACKNOWLEDGE_EVERY {
                self.acknowledge(config, stream)?;
            }
            let offset = stream.track.position.offset;
            let heard_ms = now_ms() - last_received.elapsed().as_millis() as u64;
            following.update_report(|report| {
                report.offset = offset;
                report.heard_ms = heard_ms;
            });
        }
    }
}

/// Formats a read error, with its key unless user data is hidden.
fn describe(reader: &Reader<impl BufRead>, error: &ReadError) -> String {
    if hides_user_data() {
        error.to_string()
    } else {
        reader.describe(error)
    }
}

fn unreadable(error: impl std::fmt::Display) -> UpstreamError {
    UpstreamError::new(format!("cannot read the primary's snapshot: {error}"))
}

/// Checks that the database exists on this server.
fn check_database(db: u32, config: &Config) -> Result<(), UpstreamError> {
    let count = config.db_count;
    if db < u32::from(count) {
        return Ok(());
    }
    Err(UpstreamError::new(format!(
        "the primary has keys in database {db}, but `databases` is {count} here"
    )))
}

/// The command stream and the offset applied so far.
struct Stream {
    requests: Requests<BufReader<client::Stream>>,
    track: OffsetTracker,
    applier: Applier,
    relay: Option<Relay>,
    acknowledged: Instant,
    is_ack_requested: bool,
}

impl Stream {
    /// Handles the current command.
    fn take(&mut self) -> Result<(), UpstreamError> {
        let raw = self.requests.raw();
        let args = self.requests.args();
        let action = self.track.take(raw, args, self.requests.at())?;
        if let Some(relay) = &mut self.relay {
            relay.push(raw, self.requests.at(), self.track.position.offset);
        }
        match action {
            Action::Apply(raw) => self.applier.put(args.get(0), &raw),
            Action::Acknowledge => {
                self.is_ack_requested = true;
                Ok(())
            }
            Action::Define(note) => self.applier.put_command(&[b"REPLCONF", b"note", note]),
            Action::Remove(key) => {
                self.applier
                    .log_skipped("RESTORE", "unsupported value type");
                self.applier.put_command(&[b"DEL", key])
            }
            Action::Nothing => Ok(()),
            Action::Omission => {
                self.applier.note_omission();
                Ok(())
            }
            Action::Skip(why) => {
                let name = String::from_utf8_lossy(args.get(0)).to_ascii_uppercase();
                self.applier.log_skipped(&name, why);
                Ok(())
            }
        }
    }

    fn flush_relay(&mut self, control: &ReplicaControl) {
        if let Some(bytes) = self.relay.as_mut().and_then(Relay::take) {
            control.update_coordinator(LinkUpdate::Received(bytes));
        }
    }

    fn send_ack(&mut self) -> Result<(), UpstreamError> {
        self.acknowledged = Instant::now();
        let mut request = Vec::new();
        put_request(
            &mut request,
            &[
                b"REPLCONF",
                b"ACK",
                self.track.position.offset.to_string().as_bytes(),
            ],
        );
        self.requests
            .input()
            .get_mut()
            .write_all(&request)
            .map_err(UpstreamError::step("cannot send REPLCONF ACK"))
    }
}
