//! Keeps a link to each primary of the source, through failovers and slot moves.
//!
//! Snapshots are loaded one at a time. Only one primary then forks, and its output buffer must
//! hold the writes made during its own snapshot, not during all of them.

use super::changes::Applier;
use super::link::{self, Link, Replication, SyncStart};
use super::{Live, Method};
use crate::ToolError;
use crate::deployment::{Failure, NodeId, Retry};
use crate::import::checkpoint::StreamPosition;
use crate::server::field;
use shards::Slot;
use shards::rdb::Reader;
use std::thread;
use std::time::{Duration, Instant};
use upstream::{Answer, Peer};

/// How often the layouts of the source and the target are read.
const REFRESH_EVERY: Duration = Duration::from_secs(1);
/// How often the other primaries' streams are applied during a snapshot or a copy.
const POLL_EVERY: Duration = Duration::from_millis(20);
/// The sleep while no primary has anything to apply. It doubles from the first to the second.
const IDLE_DELAYS: (Duration, Duration) = (Duration::from_micros(500), Duration::from_millis(16));
/// How many full syncs may follow one another without catching up or a change of the layout.
const FULL_SYNCS_MAX: u32 = 5;

/// One shard of the source. After a failover, it continues on another node.
pub(super) struct Primary {
    node: NodeId,
    link: Option<Link>,
    /// `None` unless a snapshot has been loaded completely.
    position: Option<StreamPosition>,
    /// The node and the `run_id` of the last link.
    process: Option<(NodeId, String)>,
    /// The full syncs since the import last caught up, and the layout's version then.
    full_syncs: (u32, u64),
    /// The cluster no longer has this shard.
    is_retired: bool,
}

impl Primary {
    fn at(node: NodeId) -> Primary {
        Primary {
            node,
            link: None,
            position: None,
            process: None,
            full_syncs: (0, 0),
            is_retired: false,
        }
    }

    fn lacks_link(&self) -> bool {
        self.link.is_none() && !self.is_retired
    }
}

impl Live<'_> {
    /// Takes the source's primaries, with the positions of an earlier run.
    pub(super) fn adopt_layout(&mut self) {
        let nodes = self.source.primaries().iter();
        self.primaries = nodes.map(|node| Primary::at(*node)).collect();
        self.adopt_owners();
        for position in self.import.position.streams.clone() {
            if let Some(index) = self.changes.owner(Slot(position.slot)) {
                self.primaries[index].position.get_or_insert(position);
            }
        }
    }

    fn adopt_owners(&mut self) {
        if self.source.is_sharded() {
            let index_of = |node| {
                let mut primaries = self.primaries.iter();
                primaries.position(|primary| primary.node == node && !primary.is_retired)
            };
            self.changes
                .set_owners(|slot| index_of(self.source.owner(slot)?));
        }
    }

    /// The position of each stream, for the position file.
    pub(super) fn stream_positions(&self) -> Vec<StreamPosition> {
        let current = self.primaries.iter().filter(|primary| !primary.is_retired);
        let with_slot = |primary: &Primary| {
            Some(StreamPosition {
                slot: self.source.first_slot(primary.node)?.0,
                ..primary.position.clone()?
            })
        };
        current.filter_map(with_slot).collect()
    }

    /// Links all primaries, and waits for failovers. Returns false if a signal interrupted it.
    pub(super) fn link_all(&mut self) -> Result<bool, ToolError> {
        let mut retry = Retry::default();
        loop {
            self.match_layout();
            let Some(index) = self.primaries.iter().position(Primary::lacks_link) else {
                return Ok(true);
            };
            let linked = match self.method {
                Method::Replication => self.replicate(index),
                Method::Tracking => self.track(index),
                Method::Scan => return Ok(true),
            };
            match linked {
                Ok(false) => return Ok(false),
                Ok(true) => retry = Retry::default(),
                Err(Failure::Fatal(error)) => return Err(error),
                Err(Failure::Transient(error)) => {
                    self.poll()?;
                    self.source.back_off(&mut retry, error)?;
                }
            }
        }
    }

    /// Gives each node of the source's layout a [`Primary`].
    fn match_layout(&mut self) {
        let nodes = self.source.primaries().to_vec();
        let is_replaced = |primary: &Primary| !primary.is_retired && !nodes.contains(&primary.node);
        for &node in &nodes {
            let mut current = self.primaries.iter().filter(|primary| !primary.is_retired);
            if current.any(|primary| primary.node == node) {
                continue;
            }
            let first_slot = self.source.first_slot(node);
            let predecessor = first_slot.and_then(|slot| self.changes.owner(slot));
            match predecessor.filter(|index| is_replaced(&self.primaries[*index])) {
                Some(index) => {
                    eprintln!("the source failed over to {}", self.source.endpoint(node));
                    self.primaries[index].node = node;
                    self.primaries[index].link = None;
                }
                None => self.primaries.push(Primary::at(node)),
            }
        }
        for primary in &mut self.primaries {
            if is_replaced(primary) {
                // The end of its stream may be lost.
                self.changes.needs_repair = true;
                primary.link = None;
                primary.is_retired = true;
            }
        }
    }

    /// Fails if a primary has restarted and lost its history. Copying what it has now could empty
    /// the target, which clients may be using by then.
    fn check_history(&mut self, index: usize) -> Result<(), Failure> {
        let node = self.primaries[index].node;
        // A connection from before a restart fails only once it is used.
        let server = self.source.info(node, "server");
        let server = server.or_else(|_| self.source.info(node, "server"))?;
        let run_id = field(&server, "run_id").unwrap_or_default().to_owned();
        let primary = &self.primaries[index];
        let has_restarted =
            matches!(&primary.process, Some((at, id)) if *at == node && *id != run_id);
        if has_restarted {
            let known_id = primary
                .position
                .as_ref()
                .map(|position| position.id.clone());
            let info = self.source.info(node, "replication")?;
            let ids = ["master_replid", "master_replid2"].map(|name| field(&info, name));
            if !known_id.is_some_and(|known| ids.contains(&Some(&known))) {
                return Err(Failure::Fatal(ToolError::new(format!(
                    "the source at {} has restarted and may have lost data, so it is not copied \
                     again; the target keeps what it has",
                    self.source.endpoint(node)
                ))));
            }
        }
        self.primaries[index].process = Some((node, run_id));
        Ok(())
    }

    /// Sends `PSYNC`, and loads the snapshot if there is one. Returns false if a signal
    /// interrupted it.
    fn replicate(&mut self, index: usize) -> Result<bool, Failure> {
        let is_first_link = self.primaries[index].process.is_none();
        let node = self.primaries[index].node;
        let mut peer = self.source.connect(node).map_err(Failure::Transient)?;
        self.check_history(index)?;
        let known = self.primaries[index].position.clone();
        let position = match (link::request_sync(&mut peer, known.as_ref())?, known) {
            (SyncStart::Partial(id), Some(known)) => StreamPosition {
                id: id.unwrap_or(known.id),
                ..known
            },
            (SyncStart::Partial(_), None) => return Err(Failure::Fatal(peer.nonsense().into())),
            (SyncStart::Full(id, offset), known) => {
                if is_first_link && known.is_some() && !self.import.replace {
                    return Err(Failure::Fatal(ToolError::new(
                        "the source's backlog no longer covers the saved position; start over with \
                         --restart",
                    )));
                }
                self.begin_full_sync(index, known.is_some())?;
                let Some(db) = self.load_snapshot(index, &mut peer)? else {
                    return Ok(false);
                };
                StreamPosition {
                    slot: 0,
                    id,
                    offset,
                    db,
                }
            }
            (SyncStart::Forbidden(error), _) if self.has_replicated || self.resumed => {
                return Err(Failure::Fatal(error));
            }
            (SyncStart::Forbidden(error), _) => {
                eprintln!("scanning, because replication is refused: {error}");
                self.method = Method::Tracking;
                self.primaries[index].process = None;
                return Ok(true);
            }
        };
        if !self.import.position.unsure {
            self.import.begin_commands()?;
        }
        self.has_replicated = true;
        self.primaries[index].position = Some(position.clone());
        let replication = Replication::new(peer, &position)?;
        self.primaries[index].link = Some(Link::Replication(Box::new(replication)));
        Ok(true)
    }

    fn begin_full_sync(&mut self, index: usize, had_position: bool) -> Result<(), ToolError> {
        let version = self.source.layout_version();
        let primary = &mut self.primaries[index];
        let (count, version_before) = primary.full_syncs;
        // A snapshot does not say which keys were deleted since the last one.
        if had_position || count > 0 {
            let endpoint = self.source.endpoint(primary.node);
            eprintln!("the source at {endpoint} cannot continue its stream; copying it again");
            self.changes.needs_repair = true;
        }
        let count = if version == version_before {
            count + 1
        } else {
            1
        };
        if count > FULL_SYNCS_MAX {
            return Err(ToolError::new(format!(
                "the source at {} closed the connection after each of {FULL_SYNCS_MAX} snapshots; \
                 check its log and client-output-buffer-limit, or pass --scan",
                self.source.endpoint(primary.node)
            )));
        }
        primary.full_syncs = (count, version);
        primary.position = None;
        self.has_replicated = true;
        Ok(())
    }

    /// Returns the database in which the stream starts, or `None` if a signal interrupted it.
    fn load_snapshot(&mut self, index: usize, peer: &mut Peer) -> Result<Option<u32>, Failure> {
        // The primary sends an empty line each second until its snapshot begins.
        let head = loop {
            let line = peer.line().map_err(Failure::transient)?;
            if !line.is_empty() {
                break String::from_utf8_lossy(&line).into_owned();
            }
            if self.is_stopping() {
                return Ok(None);
            }
            self.poll()?;
        };
        let mut reader = Reader::begin(&mut peer.input).map_err(|error| {
            Failure::transient(ToolError::new(format!(
                "cannot read the source's snapshot: {error}"
            )))
        })?;
        self.import.position.db = 0;
        let mut counted_bytes = 0;
        loop {
            let changes = &mut self.changes;
            let has_more = self.import.one_item(&mut reader, |db, key| {
                let is_admitted = changes.admits(index, db, key, false);
                if !is_admitted {
                    changes.mark_stale(db, key);
                }
                is_admitted
            })?;
            let bytes = reader.position().at;
            self.changes.received_bytes += bytes - std::mem::replace(&mut counted_bytes, bytes);
            if !has_more {
                peer.end_keys(&head, bytes).map_err(Failure::transient)?;
                return Ok(Some(self.import.position.db));
            }
            if self.import.count_item(self.changes.received_bytes) {
                if self.is_stopping() {
                    return Ok(None);
                }
                self.poll_if_due()?;
            }
        }
    }

    /// Subscribes to a primary's invalidations.
    fn track(&mut self, index: usize) -> Result<bool, Failure> {
        let node = self.primaries[index].node;
        // Changes without a subscriber are not reported later.
        self.changes.needs_repair |= self.has_scanned;
        let mut peer = self.source.connect(node).map_err(Failure::Transient)?;
        self.check_history(index)?;
        match link::start_tracking(&mut peer)? {
            Ok(()) => self.primaries[index].link = Some(Link::Tracking(peer)),
            Err(error) if self.has_scanned => return Err(Failure::Fatal(error)),
            Err(error) if self.options.follow => {
                return Err(Failure::Fatal(ToolError::usage(format!(
                    "--follow needs PSYNC or CLIENT TRACKING, but {error}; stop the writes and \
                     import without --follow"
                ))));
            }
            Err(error) => {
                eprintln!("client tracking is refused: {error}");
                self.method = Method::Scan;
                self.primaries
                    .iter_mut()
                    .for_each(|primary| primary.link = None);
            }
        }
        Ok(true)
    }

    pub(super) fn poll_if_due(&mut self) -> Result<(), ToolError> {
        if self.polled.elapsed() >= POLL_EVERY {
            self.poll()?;
        }
        Ok(())
    }

    /// Applies what has arrived on each link, and drops the links that broke. Returns whether
    /// there may be more.
    fn poll(&mut self) -> Result<bool, ToolError> {
        let mut is_busy = false;
        for index in 0..self.primaries.len() {
            match self.poll_link(index) {
                Ok(has_more) => is_busy |= has_more,
                Err(Failure::Fatal(error)) => return Err(error),
                Err(Failure::Transient(error)) => self.drop_link(index, &error),
            }
        }
        if self.method == Method::Replication {
            self.import.advance_horizon()?;
        }
        self.polled = Instant::now();
        Ok(is_busy)
    }

    fn drop_link(&mut self, index: usize, error: &ToolError) {
        eprintln!("reconnecting: {error}");
        self.primaries[index].link = None;
    }

    fn poll_link(&mut self, index: usize) -> Result<bool, Failure> {
        let primary = &mut self.primaries[index];
        match (&mut primary.link, &mut primary.position) {
            (Some(Link::Replication(replication)), Some(position)) => {
                let mut applier = Applier {
                    import: self.import,
                    changes: &mut self.changes,
                    primary: index,
                };
                replication.poll(position, &mut applier)
            }
            (Some(Link::Tracking(peer)), _) => {
                let mut found = link::read_invalidations(peer)?;
                if found.has_flushed {
                    self.changes.note_flush();
                }
                self.changes.write_count += found.keys.len() as u64;
                found.keys.retain(|key| self.import.filter.includes(key));
                if !found.keys.is_empty() {
                    // The tally keeps the databases that have become empty.
                    let tally = &mut self.import.position.tally;
                    for (db, _) in self.source.key_counts_of(primary.node)? {
                        tally.db(db);
                    }
                    for db in tally.databases.iter().map(|counts| counts.db) {
                        let keys = found.keys.iter();
                        keys.for_each(|key| self.changes.mark_stale(db, key));
                    }
                }
                Ok(false)
            }
            _ => Ok(false),
        }
    }

    /// Polls the links, and sleeps briefly if they are idle. Returns false after a signal.
    pub(super) fn step(&mut self) -> Result<bool, ToolError> {
        if self.refreshed.elapsed() >= REFRESH_EVERY {
            self.refresh_layouts()?;
        }
        if self.is_stopping() || !self.link_all()? {
            return Ok(false);
        }
        if self.poll()? {
            self.idle_delay = IDLE_DELAYS.0;
        } else {
            self.drain()?;
            thread::sleep(self.idle_delay);
            self.idle_delay = (self.idle_delay * 2).clamp(IDLE_DELAYS.0, IDLE_DELAYS.1);
        }
        Ok(true)
    }

    /// A primary that Sentinel has replaced keeps serving for a while, so an error is not the only
    /// sign of a failover.
    pub(super) fn refresh_layouts(&mut self) -> Result<(), ToolError> {
        // If a layout cannot be read, the requests that depend on it fail and wait.
        let _ = self.source.refresh();
        let _ = self.target()?.refresh();
        self.note_swaps();
        self.refreshed = Instant::now();
        self.drain()
    }

    /// Tracking does not report a `SWAPDB`, but the source's statistics do.
    pub(super) fn note_swaps(&mut self) {
        if self.method != Method::Tracking {
            return;
        }
        let Ok(statistics) = self.source.info_of_each("commandstats") else {
            return;
        };
        let calls = |info: &String| {
            let calls = field(info, "cmdstat_swapdb")?.strip_prefix("calls=")?;
            calls.split(',').next()?.parse::<u64>().ok()
        };
        let count = statistics.iter().filter_map(calls).sum();
        if self
            .swap_count
            .replace(count)
            .is_some_and(|before| before != count)
        {
            self.changes.note_flush();
        }
    }

    /// Waits for the target's replies, and notes what it may have lost.
    pub(super) fn drain(&mut self) -> Result<(), ToolError> {
        let mut applier = Applier {
            import: self.import,
            changes: &mut self.changes,
            primary: 0,
        };
        applier.drain()?;
        let interruptions = self.import.pipeline.layout().interruptions();
        if std::mem::replace(&mut self.target_interruptions, interruptions) != interruptions {
            self.changes.needs_repair = true;
            // When a connection closes, the target restores the suspended expiry times.
            self.import.position.suspension.horizon_ms = 0;
            if self.method == Method::Replication {
                self.import.advance_horizon()?;
            }
        }
        Ok(())
    }

    /// Applies all writes that the source has made so far. Returns false if a signal interrupted
    /// it.
    pub(super) fn catch_up(&mut self) -> Result<bool, ToolError> {
        loop {
            if self.is_stopping() || !self.link_all()? {
                return Ok(false);
            }
            let version = self.source.layout_version();
            let is_reached = match self.method {
                Method::Replication => self.reach_current_offsets()?,
                // Redis sends invalidations after the replies of the same event-loop iteration.
                Method::Tracking => self
                    .poll()
                    .and_then(|_| self.poll())
                    .map(|_| !self.primaries.iter().any(Primary::lacks_link))?,
                Method::Scan => true,
            };
            if is_reached && version == self.source.layout_version() {
                if std::mem::replace(&mut self.adopted_version, version) != version {
                    self.adopt_owners();
                }
                for primary in &mut self.primaries {
                    primary.full_syncs.0 = 0;
                }
                self.drain()?;
                return Ok(true);
            }
        }
    }

    /// Returns false if a link has changed or a signal has arrived meanwhile.
    fn reach_current_offsets(&mut self) -> Result<bool, ToolError> {
        let mut goals = Vec::new();
        for index in 0..self.primaries.len() {
            let Some(position) = self.primaries[index].position.clone() else {
                continue;
            };
            if self.primaries[index].is_retired {
                continue;
            }
            match self.current_offset(self.primaries[index].node) {
                Ok(offset) => goals.push((index, position, offset)),
                Err(Failure::Fatal(error)) => return Err(error),
                Err(Failure::Transient(error)) => {
                    self.drop_link(index, &error);
                    return Ok(false);
                }
            }
        }
        let lags = goals
            .iter()
            .map(|(_, start, goal)| goal.saturating_sub(start.offset));
        self.lag_bytes = lags.sum();
        self.idle_delay = IDLE_DELAYS.0;
        for (index, start, goal) in goals {
            loop {
                let primary = &self.primaries[index];
                let is_same = |now: &&StreamPosition| now.id == start.id && primary.link.is_some();
                let position = primary.position.as_ref().filter(is_same);
                let Some(offset) = position.map(|position| position.offset) else {
                    return Ok(false);
                };
                if offset >= goal {
                    break;
                }
                if !self.step()? {
                    return Ok(false);
                }
            }
        }
        Ok(true)
    }

    /// The offset of a primary's stream after all writes that it has acknowledged.
    fn current_offset(&mut self, node: NodeId) -> Result<u64, Failure> {
        // In Corewheel, `INFO` may lag the cores, or show the position of a Raft log.
        if self.source.is_corewheel()
            && let Answer::Integer(offset @ 0..) =
                self.source
                    .call_node(node, None, &[b"REPLCONF", b"stream-offset"])?
        {
            return Ok(offset as u64);
        }
        let info = self.source.info(node, "replication")?;
        let offset = field(&info, "master_repl_offset").and_then(|text| text.parse().ok());
        offset.ok_or_else(|| self.source.unexpected_reply().into())
    }

    /// Tells each primary how far its stream has been applied.
    pub(super) fn acknowledge_all(&mut self) {
        for primary in &mut self.primaries {
            if let (Some(Link::Replication(link)), Some(position)) =
                (&mut primary.link, &primary.position)
            {
                // The link is about to be closed anyway.
                let _ = link.acknowledge(position.offset);
            }
        }
    }
}
