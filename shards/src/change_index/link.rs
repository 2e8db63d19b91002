//! Reads pages for a linked region, and merges the pages that it sends.

use super::history::Verdict;
use super::page::{ABSENT, Entry, RECORD, SHARES, Value, put_entry};
use super::partition::{COLLECTED_MAX, Partition, Progress, Route, TICK_BITS, Version};
use super::{PARTITIONS, Page, Position, partitions_from};
use crate::key::{Db, Key, PartitionId};
use crate::shard::{Expiry, Shard};
use crate::storage::record;
use std::cmp::Ordering;

/// The work for one batch and for one of its pages, in bytes. A single value may exceed them.
const BATCH_BYTES: usize = if cfg!(test) { 4096 } else { 1 << 20 };
const PAGE_BYTES: usize = BATCH_BYTES / 16;
/// A larger value can only predate the link or be computed from others. It is sent as absent.
const VALUE_BYTES_MAX: usize = 64 << 20;
/// How far another region's timestamps may be ahead of this one's clock.
const CLOCK_SKEW_MS_MAX: u64 = 5000;

const RELINKED: &str = "the link was removed or made anew";
pub const EXPELLED: &str = "expelled: changes went unacknowledged for too long; in one region, \
    unlink, empty the namespace and link again";
pub const ROLLED_BACK: &str = "this data lacks writes that the other region has received from it, \
    as after a restore from a volume snapshot or from older files; unlink, empty the namespace and \
    link again";
/// The other region's view of [`ROLLED_BACK`].
const PEER_ROLLED_BACK: &str =
    "its data lacks writes that it has already sent; see `corewheel region status` there";
const MISSING: &str = "changes are missing after a failover; if this lasts, a region was restored, \
    and must unlink, be emptied and link again";

/// One side's view of a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Peer {
    pub db: Db,
    /// The ID of this region's link.
    pub link: u64,
    /// The ID of the other region's link.
    pub epoch: u64,
}

/// A link's totals on one shard.
#[derive(Clone, Copy, Debug, Default)]
pub struct Counts {
    pub sent: u64,
    pub received: u64,
    /// Writes of the other region that met an unacknowledged write of this one.
    pub conflicts: u64,
    pub oversized: u64,
}

/// What one connection has sent. A new one continues from the acknowledged positions.
pub struct Session {
    peer: Peer,
    cursors: Vec<Cursor>,
    next: usize,
    /// The namespace's event count when there last was nothing to send.
    idle_at: Option<u64>,
}

#[derive(Clone, Copy, Default)]
struct Cursor {
    position: Option<Position>,
    /// The namespace's event count at the last page, if that left nothing to send.
    read_at: Option<u64>,
    /// Whether the last page withheld the changes.
    is_unverified: bool,
}

/// A partition's next page.
enum Read {
    /// Its header, and its cost.
    Changes(Page<'static>, usize),
    /// Only an acknowledgement, with which the other region can [verify](super::history) its own
    /// data.
    Unverified(Page<'static>),
}

impl Session {
    pub fn new(peer: Peer) -> Session {
        Session {
            peer,
            cursors: vec![Cursor::default(); PARTITIONS],
            next: 0,
            idle_at: None,
        }
    }

    /// Makes every partition send a page, by which the receiver notices what it has lost.
    pub fn repeat(&mut self) {
        for cursor in &mut self.cursors {
            *cursor = Cursor {
                position: cursor.position,
                ..Cursor::default()
            };
        }
        self.idle_at = None;
    }

    /// Whether the last batch left something to send.
    pub fn is_behind(&self) -> bool {
        self.idle_at.is_none()
    }

    /// Whether a partition withholds its changes until a page of the other region arrives.
    pub fn is_unverified(&self) -> bool {
        self.cursors.iter().any(|cursor| cursor.is_unverified)
    }
}

#[doc(hidden)]
impl Shard {
    /// The next batch of pages, which may be empty. It may be sent once everything that this shard
    /// has logged is committed.
    ///
    /// Without `acknowledges`, it omits the pages that would only carry an acknowledgement.
    pub fn read_link(
        &mut self,
        session: &mut Session,
        (is_served, acknowledges): (&dyn Fn(PartitionId) -> bool, bool),
        counts: &mut Counts,
        now: u64,
    ) -> Result<Vec<u8>, String> {
        let (peer, mut batch, mut entries, mut cost) = (session.peer, Vec::new(), Vec::new(), 0);
        self.check_link(peer)?;
        let namespace = &self.change_index.namespaces[&peer.db];
        let events = namespace.events;
        if session.idle_at.replace(events) == Some(events) && !acknowledges {
            return Ok(batch);
        }
        let is_due = |id: &PartitionId| {
            let index = usize::from(id.0);
            let last = namespace.changed_at[index].max(if acknowledges {
                namespace.received_at[index]
            } else {
                0
            });
            session.cursors[index].read_at < Some(last) && is_served(*id)
        };
        for id in partitions_from(session.next)
            .filter(is_due)
            .collect::<Vec<_>>()
        {
            if cost >= BATCH_BYTES {
                (session.next, session.idle_at) = (id.0.into(), None);
                break;
            }
            let cursor = &mut session.cursors[usize::from(id.0)];
            entries.clear();
            let read = self.with_index(peer.db, id, now, |partition| {
                partition.read_page(peer, cursor.position, &mut entries, counts)
            })?;
            let (page, spent) = match read {
                Read::Changes(page, spent) => (page, spent),
                Read::Unverified(page) => {
                    page.put(&mut batch);
                    *cursor = Cursor {
                        position: None,
                        read_at: Some(events),
                        is_unverified: true,
                    };
                    continue;
                }
            };
            Page {
                entries: &entries,
                ..page
            }
            .put(&mut batch);
            let read_at = (page.is_complete && page.to.is_copied()).then_some(events);
            *cursor = Cursor {
                position: Some(page.to),
                read_at,
                is_unverified: false,
            };
            session.idle_at = session.idle_at.and(cursor.read_at);
            // The initial copy takes smaller steps, since it need not keep up with writers.
            cost += spent * if page.from.is_copied() { 1 } else { 4 };
        }
        Ok(batch)
    }

    /// Merges a page of a partition that this shard serves. After an error, the sender must start a
    /// new [`Session`].
    pub fn apply_page(
        &mut self,
        peer: Peer,
        page: &Page<'_>,
        counts: &mut Counts,
        now: u64,
    ) -> Result<(), String> {
        self.check_link(peer)?;
        self.with_index(peer.db, page.partition, now, |partition| {
            partition.apply_page(peer, page, counts)
        })
    }

    pub(super) fn check_link(&self, peer: Peer) -> Result<(), String> {
        let exists = self
            .change_definitions()
            .get(&peer.db)
            .is_some_and(|own| own.links.iter().any(|link| link.id == peer.link));
        if exists { Ok(()) } else { Err(RELINKED.into()) }
    }
}

impl Partition<'_> {
    /// The link's progress, which starts over if the other region has linked anew.
    fn join(&mut self, peer: Peer) -> Result<Progress, String> {
        self.store_definition();
        if self.progress(peer.link).epoch < peer.epoch {
            self.set_progress(
                peer.link,
                Progress {
                    epoch: peer.epoch,
                    ..Progress::default()
                },
            );
            self.state.waiting.remove(&peer.link);
            self.state.history.forget_rollback(peer.link);
            self.note_event();
        }
        match self.progress(peer.link) {
            progress if progress.epoch != peer.epoch => Err(RELINKED.into()),
            progress if progress.is_expelled => Err(EXPELLED.into()),
            progress => Ok(progress),
        }
    }

    /// Appends a page's entries to `out`.
    fn read_page(
        &mut self,
        peer: Peer,
        sent: Option<Position>,
        out: &mut Vec<u8>,
        counts: &mut Counts,
    ) -> Result<Read, String> {
        let progress = self.join(peer)?;
        let origin = self.definition.origin;
        let history = &self.state.history;
        // A region that never received the lost writes cannot detect that, and would pass this
        // one's later changes on.
        if self
            .definition
            .links
            .iter()
            .any(|link| history.verdict(link.id) == Verdict::RolledBack)
        {
            return Err(ROLLED_BACK.into());
        }
        let acknowledgement = Page {
            partition: self.id,
            from: Position::default(),
            to: Position::default(),
            acknowledged: progress.received,
            is_complete: false,
            origin,
            counters: self.definition.counters_digest(),
            entries: &[],
        };
        if history.verdict(peer.link) == Verdict::Unverified {
            return Ok(Read::Unverified(acknowledgement));
        }

        let acknowledged = progress.acknowledged;
        let from = self.resume(
            sent.filter(|sent| sent.sequence >= acknowledged.sequence)
                .unwrap_or(acknowledged),
        );
        let (mut to, mut previous, mut cost, mut is_complete) = (from, from.sequence, 0, true);
        for (change, key) in self.changes_after(from.sequence) {
            if cost + out.len() >= PAGE_BYTES {
                is_complete = false;
                break;
            }
            let (key, version) = (self.shard.key(key), change.version);
            (to.sequence, cost) = (change.sequence, cost + self.read_cost(&key));
            if change.route.source != progress.source(peer.link) {
                let step = to.sequence - std::mem::replace(&mut previous, to.sequence);
                self.put_value(
                    &key,
                    Some([
                        step,
                        to.sequence - version.time,
                        version.origin ^ origin,
                        change.route.hops,
                    ]),
                    out,
                    counts,
                );
            }
        }
        while !to.is_copied() && cost + out.len() < PAGE_BYTES {
            cost += 16;
            for key in self.copy_next(&mut to) {
                let key = self.shard.key(&key);
                cost += self.read_cost(&key);
                if self.definition.is_counter(key.bytes) {
                    self.update_counter(&key, None);
                }
                if self.change_of(&key).is_none() {
                    self.put_value(&key, None, out, counts);
                }
            }
        }
        Ok(Read::Changes(
            Page {
                from,
                to,
                is_complete,
                ..acknowledgement
            },
            cost + out.len(),
        ))
    }

    fn put_value(
        &self,
        key: &Key<'_>,
        change: Option<[u64; 4]>,
        out: &mut Vec<u8>,
        counts: &mut Counts,
    ) {
        if self.definition.is_counter(key.bytes) {
            counts.sent += 1;
            return put_entry(out, SHARES, change, key.bytes, &self.shares_of(key));
        }
        let mut found = self.shard.live_raw_record(self.db, key, self.now);
        let is_oversized = |record: &mut record::Record<'_>| {
            let is_small = !record.tag().is_large()
                && !record.is_stub()
                && record.bytes().len() <= VALUE_BYTES_MAX;
            !is_small && self.shard.value_bytes(self.db, key, self.now) > VALUE_BYTES_MAX
        };
        counts.oversized += u64::from(found.take_if(is_oversized).is_some());
        counts.sent += u64::from(found.is_some() || change.is_some());
        if let Some(record) = found {
            let bytes = self.shard.whole(record);
            put_entry(out, RECORD, change, &bytes, &[]);
            let start = out.len() - bytes.len();
            record::set_access(&mut out[start..], 0);
            record::set_armed(&mut out[start..], false);
        } else if change.is_some() {
            put_entry(out, ABSENT, change, key.bytes, &[]);
        }
    }

    /// Checks everything else that can fail, before any key changes.
    fn check<'p>(&self, page: &Page<'p>, progress: &Progress) -> Result<Vec<Entry<'p>>, String> {
        if page.counters != self.definition.counters_digest() {
            return Err("the regions declare different counter prefixes".into());
        }
        let ahead_ms = (page.to.sequence >> TICK_BITS).saturating_sub(self.now);
        if ahead_ms > CLOCK_SKEW_MS_MAX {
            return Err(format!(
                "the sender's clock is {} s ahead, and the limit is {} s",
                ahead_ms.div_ceil(1000),
                CLOCK_SKEW_MS_MAX / 1000
            ));
        }
        let is_continuous = page.from.sequence <= progress.received.sequence
            && progress.received.has_copied(page.from);
        if !is_continuous
            || !(progress.acknowledged.sequence..=self.state.clock)
                .contains(&page.acknowledged.sequence)
        {
            return Err(MISSING.into());
        }
        let is_valid = |entry: &Entry<'_>| {
            matches!(entry.value, Value::Counter(_)) == self.definition.is_counter(entry.key)
        };
        page.parse()
            .filter(|entries| entries.iter().all(is_valid))
            .ok_or_else(|| "a page is malformed, or from a newer release".into())
    }

    /// Lets the sender read the withheld changes, or report why it cannot.
    fn verify_link(&mut self, link: u64, page: &Page<'_>) -> Result<(), String> {
        let earlier = self.state.history.verdict(link);
        let verdict = self.verify(link, page.acknowledged.sequence);
        if verdict != earlier {
            let (namespace, index) = self.note_event();
            namespace.changed_at[index] = namespace.events;
        }
        if verdict == Verdict::RolledBack {
            Err(PEER_ROLLED_BACK.into())
        } else {
            Ok(())
        }
    }

    fn apply_page(
        &mut self,
        peer: Peer,
        page: &Page<'_>,
        counts: &mut Counts,
    ) -> Result<(), String> {
        let before = self.join(peer)?;
        self.verify_link(peer.link, page)?;
        let entries = self.check(page, &before)?;
        let mut progress = Progress {
            acknowledged: page.acknowledged,
            ..before
        };
        if page.is_complete {
            progress.stable = page.acknowledged.sequence;
        }
        // A page that ends earlier may be from an old connection, and its copies outdated.
        if page.to.sequence >= before.received.sequence {
            let copies = !before.received.has_copied(page.to);
            progress.received = Position {
                copy: if copies {
                    page.to.copy
                } else {
                    before.received.copy
                },
                ..page.to
            };
            self.advance_clock(page.to.sequence);
            for entry in entries.iter().filter(|entry| {
                entry
                    .change
                    .map_or(copies, |(sequence, _)| sequence > before.received.sequence)
            }) {
                counts.received += 1;
                self.merge(entry, page, before.source(peer.link), counts);
            }
        }
        self.set_progress(peer.link, progress);
        if progress.received != before.received {
            let (namespace, index) = self.note_event();
            namespace.received_at[index] = namespace.events;
        }
        if progress.stable != before.stable {
            self.collect(COLLECTED_MAX);
        }
        Ok(())
    }

    fn merge(&mut self, entry: &Entry<'_>, page: &Page<'_>, source: u64, counts: &mut Counts) {
        let (key, own) = (self.shard.key(entry.key), self.definition.origin);
        let (route, known) = (
            Route {
                source,
                hops: entry.hops.saturating_add(1),
            },
            self.change_of(&key),
        );
        let record = match &entry.value {
            Value::Counter(shares) => return self.update_counter(&key, Some((shares, route))),
            Value::Record(record) => Some(*record),
            Value::Absent => None,
        };
        let version = match (entry.change, known) {
            (Some((_, version)), None) => version,
            (Some((_, version)), Some(known)) => {
                let is_in_flight =
                    known.route.source != source && known.sequence > page.acknowledged.sequence;
                counts.conflicts += u64::from(
                    is_in_flight && (known.version.origin, version.origin) == (own, page.origin),
                );
                match (version.time, version.origin)
                    .cmp(&(known.version.time, known.version.origin))
                {
                    // The sender had the newer version, and has since taken a copy from a new link.
                    Ordering::Less if !is_in_flight => {
                        return self.record(&key, Some(known.version), known.route.restarted());
                    }
                    _ if (version, route.round()) <= (known.version, known.route.round()) => return,
                    _ => version,
                }
            }
            (None, Some(_)) => return,
            (None, None) => {
                let (Some(new), old) =
                    (record, self.shard.live_raw_record(self.db, &key, self.now))
                else {
                    return;
                };
                // Of two keys that predate the link, the region that first had a link or counter
                // keeps its own.
                if old.is_some_and(|old| {
                    own < page.origin
                        || (old.tag(), old.deadline(), old.value())
                            == (new.tag(), new.deadline(), new.value())
                }) {
                    return;
                }
                Version {
                    time: 0,
                    origin: seahash::hash(new.bytes()),
                    has_value: true,
                }
            }
        };
        let (db, now) = (self.db, self.now);
        let digest = |shard: &Shard| {
            (
                shard.digest_of_value(db, &key, now),
                shard
                    .peek_metadata(db, &key, now)
                    .map(|found| found.ends_at),
            )
        };
        let before = route.may_be_circular().then(|| digest(self.shard));
        if let Some(record) = record.filter(|record| !record.is_over(self.now)) {
            let large = self.shard.unpack_if_large(record.tag(), record.value());
            let (tag, expiry) = (
                record.tag().with_large(large.is_some()),
                record.deadline().map_or(Expiry::Never, Expiry::At),
            );
            self.shard.put_tagged(
                self.db,
                &key,
                tag,
                large.as_deref().unwrap_or(record.value()),
                expiry,
                self.now,
            );
            self.log_key(&key);
        } else if self.shard.delete(self.db, &key, self.now) {
            self.log_key(&key);
        }
        match before {
            None => self.record(&key, Some(version), route),
            Some(before) if known.is_none() && before == digest(self.shard) => {}
            // Two versions may be following each other around the cycle. Sending this one in all
            // directions makes them meet.
            Some(_) => self.record(&key, Some(version), route.restarted()),
        }
    }
}
