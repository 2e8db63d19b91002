//! The thread that connects to the primary, synchronizes, applies the command stream and acknowledges its offset every second.
//!
//! After a disconnect it tries a partial resync and falls back to a full sync.

use super::applier::Applier;
use super::offset::{Action, Backoff, OffsetTracker, StreamPosition, SyncStart};
use super::read_ahead::ReadAhead;
use super::state_file::StateFile;
use super::{Order, Stage, now_ms};
use crate::psync::upstream::{Address, Next, Password, Peer, Requests, UpstreamError, announce_capabilities, put_store, stream_database};
use crate::shared_state::SharedState;
use crate::telemetry::logging::{UserData, hides_user_data};
use shards::rdb::{Entry, Item, ReadError, Reader, Value};
use shards::wire::put_request;
use std::io::{self, BufRead, BufReader, Write};
use std::path::PathBuf;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

/// How long to wait for the next command before looking at everything else.
const WAIT: Duration = Duration::from_millis(100);
const ACKNOWLEDGE_EVERY: Duration = Duration::from_secs(1);
/// Keys, or commands, between two looks at everything else.
const LOOK_EVERY: u32 = 256;
/// How long to wait after a transfer that can only go as the last one did, unless an operator changes something.
const VAIN_PAUSE: Duration = Duration::from_secs(3600);
/// How much of a full sync is validated before existing data is discarded.
const READ_AHEAD_BYTES: usize = 256 * 1024 * 1024;
/// The longest delay after failed full syncs. Each attempt makes the primary fork.
const SYNC_DELAY_MAX: Duration = Duration::from_secs(300);
/// How often it looks whether all cores refuse the writes of others.
const CORES_LOOK: Duration = Duration::from_millis(1);

/// Starts the thread. `port` is where this server listens, `dir` its directory.
pub(crate) fn start(board: &Arc<SharedState>, port: u16, dir: Option<PathBuf>) -> io::Result<()> {
    board.following.man(dir.clone());
    let link = Link {
        board: board.clone(),
        port,
        dir,
        place: None,
        reign: 0,
        noted: None,
        was_in_vain: false,
        sync_delay: Duration::ZERO,
        sync_failed: false,
    };
    thread::Builder::new().name("follower".into()).spawn(move || link.run()).map(drop)
}

struct Link {
    board: Arc<SharedState>,
    port: u16,
    dir: Option<PathBuf>,
    /// Up to where the cores have the stream, if that is known.
    place: Option<StreamPosition>,
    /// See [`Order::reign`].
    reign: u64,
    /// The order whose note is written.
    noted: Option<u64>,
    /// The last transfer of keys met one that has no place here.
    was_in_vain: bool,
    /// Whether the last attempt started a full sync and did not finish it.
    sync_failed: bool,
    /// The delay after the last failed full sync; it quadruples each time.
    sync_delay: Duration,
}

impl Link {
    fn run(mut self) {
        let (mut patience, mut pause, mut told) = (Backoff::default(), Duration::ZERO, String::new());
        while !self.board.is_stopping() {
            let order = self.board.following.next(pause);
            pause = Duration::ZERO;
            let followed = self.follow(&order);
            let was_up = self.board.following.is_up();
            self.board.following.disengage();
            self.board.following.tell(|report| {
                report.down_ms = if was_up { now_ms() } else { report.down_ms };
                report.stage = Stage::Waiting;
            });
            if !self.board.following.is_current(order.number) || self.board.is_stopping() {
                continue;
            }
            if was_up {
                (patience, told) = (Backoff::default(), String::new());
            }
            if let Err(trouble) = followed {
                self.board.following.tell(|report| report.trouble.clone_from(&trouble.text));
                // Said once, not with every try.
                if told != trouble.text {
                    tracing::warn!("replicating from {}: {trouble}", order.origin);
                    told = trouble.text;
                }
                pause = if self.was_in_vain {
                    VAIN_PAUSE
                } else if self.sync_failed {
                    self.sync_delay = (self.sync_delay * 4).clamp(Duration::from_secs(1), SYNC_DELAY_MAX);
                    self.sync_delay
                } else {
                    patience.next()
                };
            }
        }
    }

    /// Follows until the connection breaks, or until somebody else is to be followed.
    fn follow(&mut self, order: &Order) -> Result<(), UpstreamError> {
        (self.was_in_vain, self.sync_failed) = (false, false);
        if std::mem::replace(&mut self.reign, order.reign) != order.reign {
            self.place = None;
        }
        if self.noted != Some(order.number) {
            self.sync_delay = Duration::ZERO;
            self.settle_in(order)?;
        }
        let board = self.board.clone();
        let following = &board.following;
        following.tell(|report| report.stage = Stage::Connecting);
        let mut master = self.reach(order)?;
        if !following.keep(
            order.number,
            master.input.get_ref().socket().try_clone().map(Into::into).map_err(UpstreamError::step("replication socket"))?,
        ) {
            return Ok(());
        }
        // Some may not ask this: what has no place here is then found when it comes.
        if let Ok(databases) = master.key_counts() {
            databases.iter().try_for_each(|(db, _)| has_place(*db, order))?;
        }
        let begun = self.ask(&mut master)?;
        let Some(mut inlet) = self.inlet(order)? else { return Ok(()) };
        let track = match begun {
            SyncStart::Goes(place) => {
                tracing::info!("replicating from {}: partial resync at offset {}", order.origin, place.offset);
                inlet.say(&[b"SELECT", place.db.to_string().as_bytes()])?;
                OffsetTracker::new(place)
            }
            SyncStart::Anew(mut place) => {
                self.place = None;
                following.tell(|report| report.stage = Stage::Syncing);
                let taken = self.take_keys(order, &mut master, &mut inlet, &mut place.db);
                self.sync_failed = taken.is_err();
                if !matches!(taken, Ok(true)) {
                    // Nothing of it may come behind what is done next.
                    inlet.finish();
                    return taken.map(drop);
                }
                self.sync_delay = Duration::ZERO;
                OffsetTracker::new(place)
            }
        };
        following.tell(|report| {
            (report.stage, report.heard_ms) = (Stage::Connected, now_ms());
            (report.id, report.offset) = (track.place.id.clone(), track.place.offset);
            report.trouble.clear();
        });
        let mut stream = Stream { requests: Requests::new(master.input, track.place.offset), track, inlet, acknowledged: Instant::now() };
        let told = self.listen(order, &mut stream);
        // What was handed on is done, or nobody knows how much of it.
        self.place = stream.inlet.finish().then(|| stream.track.place.clone());
        following.tell(|report| report.offset = self.place.as_ref().map_or(0, |place| place.offset));
        told
    }

    /// Waits until all cores have recovered and refuse the writes of others, and lets the directory remember whom this server follows.
    fn settle_in(&mut self, order: &Order) -> Result<(), UpstreamError> {
        while !self.board.all_follow() {
            if !self.board.following.is_current(order.number) || self.board.is_stopping() {
                return Ok(());
            }
            thread::sleep(CORES_LOOK);
        }
        let Some(mut inlet) = self.inlet(order)? else { return Ok(()) };
        // Who followed this server asks again, and is told to wait until it has what it is to hand on.
        inlet.say(&[b"CLIENT", b"KILL", b"TYPE", b"replica"])?;
        inlet.drain()?;
        self.note(order, self.board.following.is_half())?;
        self.noted = Some(order.number);
        drop(inlet);
        self.board.following.disengage();
        Ok(())
    }

    fn note(&self, order: &Order, is_half: bool) -> Result<(), UpstreamError> {
        let note = StateFile { origin: order.origin.clone(), is_half };
        note.save(self.dir.as_deref()).map_err(UpstreamError::step("cannot write the replication state file"))
    }

    fn inlet(&self, order: &Order) -> Result<Option<Applier>, UpstreamError> {
        let socket = self.board.following.engage(order.number).map_err(UpstreamError::step("cannot create a socket pair"))?;
        Ok(socket.map(Applier::new))
    }

    /// Connects and introduces this server.
    fn reach(&self, order: &Order) -> Result<Peer, UpstreamError> {
        let mut master = if order.origin.is_before() {
            let given = self.board.following.take_given().ok_or_else(|| UpstreamError::new("the previous process has exited"))?;
            Peer::over(client::Stream::plain(given), "previous process")
        } else {
            let user = Some(order.user.clone()).filter(|user| !user.is_empty());
            let address = Address { host: order.origin.host.clone(), port: order.origin.port, user };
            let password = order.password.as_ref().map(|secret| Password(secret.bytes().to_vec()));
            let tls = order.tls.clone().map_err(UpstreamError::new)?;
            let mut master = Peer::dial("master", &address, order.from, tls.as_ref())?;
            // In the words that people look for in the logs of Redis.
            master
                .log_in(&address, password.as_ref())
                .map_err(|trouble| UpstreamError::new(format!("Unable to AUTH to MASTER: {trouble}")))?;
            master
        };
        master.set_silence_max(order.timeout).map_err(UpstreamError::step("replication socket"))?;
        master.demand(&[b"PING"])?;
        // Old servers do not know all of this, and do without.
        master.call(&[b"REPLCONF", b"listening-port", order.tls_port.unwrap_or(self.port).to_string().as_bytes()])?;
        announce_capabilities(&mut master)?;
        Ok(master)
    }

    /// Asks for the stream from where we are, if that is known.
    fn ask(&self, master: &mut Peer) -> Result<SyncStart, UpstreamError> {
        let mut ask = Vec::new();
        match &self.place {
            Some(place) => put_request(&mut ask, &[b"PSYNC", place.id.as_bytes(), (place.offset + 1).to_string().as_bytes()]),
            None => put_request(&mut ask, &[b"PSYNC", b"?", b"-1"]),
        }
        master.send(&ask)?;
        let answer = master.spoken_line()?;
        SyncStart::of(&answer, self.place.as_ref()).map_err(|why| master.refused(&why))
    }

    /// Parses up to [`READ_AHEAD_BYTES`] of the primary's snapshot without applying it.
    fn validate(&mut self, order: &Order, input: impl BufRead) -> Result<(), UpstreamError> {
        let mut reader = Reader::begin(input).map_err(unreadable)?;
        loop {
            match reader.next() {
                Ok(Item::End) => return Ok(()),
                Ok(Item::Key(entry)) => has_place(entry.db, order).inspect_err(|_| self.was_in_vain = true)?,
                Ok(_) => {}
                Err(ReadError::Ended { at }) if at == READ_AHEAD_BYTES as u64 => return Ok(()),
                Err(error) => return Err(unreadable(describe(&reader, &error))),
            }
            let synced_bytes = reader.position().at;
            self.board.following.tell(|report| (report.synced_bytes, report.heard_ms) = (synced_bytes, now_ms()));
        }
    }

    /// Replaces the dataset with the primary's snapshot. Returns false if the sync was cancelled.
    fn take_keys(&mut self, order: &Order, master: &mut Peer, inlet: &mut Applier, stream_db: &mut u32) -> Result<bool, UpstreamError> {
        let board = self.board.clone();
        let following = &board.following;
        let head = master.spoken_line()?;
        let mut input = ReadAhead::new(&mut master.input, READ_AHEAD_BYTES);
        if !following.is_half() && inlet.has_keys()? {
            self.validate(order, &mut input)?;
        }
        if !following.is_current(order.number) {
            return Ok(false);
        }
        let mut reader = Reader::begin(input.rewind()).map_err(unreadable)?;
        tracing::info!("replicating from {}: loading its snapshot in place of the current data", order.origin);
        let was_half = following.is_half();
        self.note(order, true)?;
        following.remember(true);
        if let Err(trouble) = inlet.empty() {
            if !was_half && inlet.has_kept() {
                // Nothing was removed, for want of room in the log: what there is, is whole.
                self.note(order, false)?;
                following.remember(false);
            }
            return Err(trouble);
        }
        let (mut db, mut looks) = (0, 0u32);
        loop {
            looks += 1;
            if looks.is_multiple_of(LOOK_EVERY) {
                let synced_bytes = reader.position().at;
                following.tell(|report| (report.synced_bytes, report.heard_ms) = (synced_bytes, now_ms()));
                if !following.is_current(order.number) {
                    return Ok(false);
                }
            }
            let item = match reader.next() {
                Ok(item) => item,
                Err(error) => return Err(unreadable(describe(&reader, &error))),
            };
            match item {
                Item::About { name, value } => *stream_db = stream_database(name, value).unwrap_or(*stream_db),
                Item::Sizes { .. } => {}
                Item::Library(code) => inlet.say(&[b"FUNCTION", b"LOAD", b"REPLACE", code])?,
                Item::ModuleData => inlet.tell("module data", "modules are not supported"),
                Item::Key(Entry { value: Value::Other(kind), .. }) => {
                    inlet.report_skipped(reader.type_name(kind), kind.reason(), &UserData(reader.key_label()).to_string())
                }
                Item::Key(Entry { db: of, key, value, expires_at_ms }) => {
                    if of != db {
                        // The same would come each time: the other server is not asked for all its keys again and again.
                        has_place(of, order).inspect_err(|_| self.was_in_vain = true)?;
                        inlet.say(&[b"SELECT", of.to_string().as_bytes()])?;
                        db = of;
                    }
                    let mut raw = Vec::new();
                    put_store(&mut raw, key, &value, expires_at_ms, true);
                    inlet.put(b"RESTORE", &raw)?;
                }
                Item::End => break,
            }
        }
        let bytes = reader.position().at;
        drop(reader);
        master.end_keys(&head, bytes)?;
        inlet.say(&[b"SELECT", stream_db.to_string().as_bytes()])?;
        inlet.drain()?;
        if order.logs {
            // Else the note could outlive a crash that takes some of them back.
            inlet.make_durable()?;
        }
        self.note(order, false)?;
        following.remember(false);
        tracing::info!("replicating from {}: full sync finished", order.origin);
        Ok(true)
    }

    /// Hands on what is said until the connection breaks or is not wanted any more.
    fn listen(&self, order: &Order, stream: &mut Stream) -> Result<(), UpstreamError> {
        let following = &self.board.following;
        stream.requests.input().get_ref().set_read_timeout(Some(WAIT)).map_err(UpstreamError::step("replication socket"))?;
        stream.acknowledge()?;
        let (mut heard, mut looks) = (Instant::now(), 0u32);
        loop {
            let mut next = stream.requests.next_here()?;
            if next == Next::Quiet {
                // Nobody waits longer for what was gathered.
                stream.inlet.flush()?;
                next = stream.requests.read_next()?;
            }
            match next {
                Next::Command => {
                    stream.take()?;
                    heard = Instant::now();
                    looks += 1;
                    if !looks.is_multiple_of(LOOK_EVERY) && stream.acknowledged.elapsed() < ACKNOWLEDGE_EVERY {
                        continue;
                    }
                }
                Next::Quiet => stream.inlet.drain()?,
                Next::End(_) if order.origin.is_before() => return Ok(()),
                Next::End(_) => return Err(UpstreamError::new("the primary closed the connection")),
            }
            if heard.elapsed() > following.silence_max() {
                return Err(UpstreamError::new("no data from the primary within repl-timeout"));
            }
            if !following.is_current(order.number) {
                return Ok(());
            }
            if stream.acknowledged.elapsed() >= ACKNOWLEDGE_EVERY {
                stream.acknowledge()?;
            }
            let (offset, heard_ms) = (stream.track.place.offset, now_ms() - heard.elapsed().as_millis() as u64);
            following.tell(|report| (report.offset, report.heard_ms) = (offset, heard_ms));
        }
    }
}

/// Formats a read error, with its key unless user data is hidden.
fn describe(reader: &Reader<impl BufRead>, error: &ReadError) -> String {
    if hides_user_data() { error.to_string() } else { reader.describe(error) }
}

fn unreadable(error: impl std::fmt::Display) -> UpstreamError {
    UpstreamError::new(format!("cannot read the primary's snapshot: {error}"))
}

/// Whether there is such a database here.
fn has_place(db: u32, order: &Order) -> Result<(), UpstreamError> {
    let count = order.db_count;
    if db < u32::from(count) {
        return Ok(());
    }
    Err(UpstreamError::new(format!("the primary has keys in database {db}, but `databases` is {count} here")))
}

/// The command stream and the offset applied so far.
struct Stream {
    requests: Requests<BufReader<client::Stream>>,
    track: OffsetTracker,
    inlet: Applier,
    acknowledged: Instant,
}

impl Stream {
    /// Takes the command that was read.
    fn take(&mut self) -> Result<(), UpstreamError> {
        let (raw, args) = (self.requests.raw(), self.requests.args());
        match self.track.take(raw, args, self.requests.at())? {
            Action::Hand(raw) => self.inlet.put(args.get(0), &raw),
            Action::Acknowledge => self.acknowledge(),
            Action::Nothing => Ok(()),
            Action::Leave(why) => {
                let name = String::from_utf8_lossy(args.get(0)).to_ascii_uppercase();
                self.inlet.tell(&name, why);
                Ok(())
            }
        }
    }

    /// Tells the other server what the cores have done, no more.
    fn acknowledge(&mut self) -> Result<(), UpstreamError> {
        self.inlet.drain()?;
        self.acknowledged = Instant::now();
        let mut request = Vec::new();
        put_request(&mut request, &[b"REPLCONF", b"ACK", self.track.place.offset.to_string().as_bytes()]);
        self.requests.input().get_mut().write_all(&request).map_err(UpstreamError::step("cannot send REPLCONF ACK"))
    }
}
