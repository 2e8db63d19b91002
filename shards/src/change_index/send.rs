//! Reads the pages that one connection sends to a linked region.
//!
//! A page holds the changes after the sender's last page, then as much of the initial copy as fits,
//! and acknowledges the other direction. The sender does not wait for answers. If a page is lost,
//! the receiver rejects the next, and a new [`Session`] starts from the last acknowledgement.

use super::copy::{BUCKET_COST, check_length};
use super::history::Verdict;
use super::oversized::is_oversized;
use super::page::{EntryWriter, SentChange};
use super::rows::{Change, Progress, Reach};
use super::{
    ChangeIndex, Counts, Keys, PARTITIONS, Page, Partition, Peer, Position, partitions_from,
};
use crate::key::{Key, PartitionId};
use wire::error::ROLLED_BACK;

/// The work for one batch and for one of its pages, in bytes. A single value may exceed them.
const BATCH_BYTES: usize = if cfg!(test) { 4096 } else { 1 << 20 };
const PAGE_BYTES: usize = BATCH_BYTES / 16;
/// The initial copy takes smaller steps, since it need not keep up with writers.
const COPY_COST_FACTOR: usize = 4;

/// What one connection has sent. A new one continues from the acknowledged positions.
pub struct Session {
    peer: Peer,
    /// By partition.
    cursors: Vec<Cursor>,
    /// Where the last full batch ended.
    next_partition: usize,
    /// The namespace's event count when there last was nothing to send.
    idle_at: Option<u64>,
}

#[derive(Clone, Copy, Default)]
struct Cursor {
    /// The end of the last page.
    position: Option<Position>,
    /// The namespace's event count at the last page, if that left nothing to send.
    idle_at: Option<u64>,
    /// Whether the last page withheld the changes.
    is_unverified: bool,
}

/// The partitions that have something to send.
pub(crate) struct DuePartitions {
    ids: Vec<PartitionId>,
    /// The namespace's event count when they were chosen.
    events: u64,
}

/// A partition's next page, without its entries.
pub(crate) enum NextPage {
    Changes {
        header: Page<'static>,
        cost: usize,
    },
    /// Only an acknowledgement, with which the other region can [verify](super::history) its own
    /// data.
    Unverified(Page<'static>),
}

/// The region that a page is for.
pub(super) struct Recipient {
    /// The [source](super::version::Route::source) of its changes.
    pub(super) source: u64,
    acknowledged: u64,
    /// The page has the changes after this sequence.
    pub(super) page_start: u64,
}

impl Recipient {
    /// Whether it has sent or acknowledged a change.
    pub(super) fn has_seen(&self, change: &Change) -> bool {
        change.route.source == self.source || change.sequence <= self.acknowledged
    }
}

impl Session {
    pub fn new(peer: Peer) -> Session {
        Session {
            peer,
            cursors: vec![Cursor::default(); PARTITIONS],
            next_partition: 0,
            idle_at: None,
        }
    }

    /// Makes every partition send a page, by which the receiver notices what it has lost.
    pub fn repeat(&mut self) {
        for cursor in &mut self.cursors {
            cursor.idle_at = None;
            cursor.is_unverified = false;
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

    pub(crate) fn peer(&self) -> Peer {
        self.peer
    }

    /// Without `acknowledges`, it omits the partitions that would only send an acknowledgement.
    pub(crate) fn due_partitions(
        &self,
        index: &ChangeIndex,
        is_served: &dyn Fn(PartitionId) -> bool,
        acknowledges: bool,
    ) -> DuePartitions {
        let namespace = &index.namespaces[&self.peer.db];
        let events = namespace.events;
        if self.idle_at == Some(events) && !acknowledges {
            return DuePartitions {
                ids: Vec::new(),
                events,
            };
        }
        let is_due = |id: &PartitionId| {
            let summary = &namespace.partitions[usize::from(id.0)];
            let last_event = if acknowledges {
                summary.changed_at.max(summary.received_at)
            } else {
                summary.changed_at
            };
            let idle_at = self.cursors[usize::from(id.0)].idle_at;
            idle_at.is_none_or(|idle_at| idle_at < last_event) && is_served(*id)
        };
        let ids = partitions_from(self.next_partition)
            .filter(is_due)
            .collect();
        DuePartitions { ids, events }
    }

    /// Encodes one page of each due partition, until the batch is full. `read_page` calls
    /// [`Partition::read_page`] with the end of the last page and a buffer for the entries.
    pub(crate) fn read_batch(
        &mut self,
        due: DuePartitions,
        mut read_page: impl FnMut(
            PartitionId,
            Option<Position>,
            &mut Vec<u8>,
        ) -> Result<NextPage, String>,
    ) -> Result<Vec<u8>, String> {
        let mut batch = Vec::new();
        let mut entries = Vec::new();
        let mut batch_cost = 0;
        // Until a partition turns out to have more.
        self.idle_at = Some(due.events);
        for id in due.ids {
            if batch_cost >= BATCH_BYTES {
                self.next_partition = usize::from(id.0);
                self.idle_at = None;
                break;
            }
            let cursor = &mut self.cursors[usize::from(id.0)];
            entries.clear();
            match read_page(id, cursor.position, &mut entries)? {
                NextPage::Unverified(page) => {
                    page.put(&mut batch);
                    // Verification is an event, which makes the partition due again.
                    *cursor = Cursor {
                        position: None,
                        idle_at: Some(due.events),
                        is_unverified: true,
                    };
                }
                NextPage::Changes { header, cost } => {
                    let page = Page {
                        entries: &entries,
                        ..header
                    };
                    page.put(&mut batch);
                    let is_idle = page.is_complete && page.to.copy.is_done();
                    *cursor = Cursor {
                        position: Some(page.to),
                        idle_at: is_idle.then_some(due.events),
                        is_unverified: false,
                    };
                    if !is_idle {
                        self.idle_at = None;
                    }
                    let is_copying = !page.from.copy.is_done();
                    batch_cost += if is_copying {
                        cost * COPY_COST_FACTOR
                    } else {
                        cost
                    };
                }
            }
        }
        Ok(batch)
    }
}

impl Partition<'_> {
    /// Writes the entries of the page after `sent` to `entries`, which is empty.
    pub(crate) fn read_page(
        &mut self,
        keys: &mut impl Keys,
        peer: Peer,
        sent: Option<Position>,
        entries: &mut Vec<u8>,
        counts: &mut Counts,
    ) -> Result<NextPage, String> {
        let progress = self.join(peer)?;
        // All links stop, not just the one that revealed it. A region that never received the lost
        // writes cannot detect that, and would pass this one's later changes on.
        let history = &self.state.history;
        let mut verdicts = self
            .definition
            .links
            .iter()
            .map(|link| history.verdict(link.id));
        if verdicts.any(|verdict| verdict == Verdict::RolledBack) {
            return Err(ROLLED_BACK.into());
        }
        let mut page = Page {
            partition: self.scope.id,
            from: Position::default(),
            to: Position::default(),
            acknowledged: progress.received,
            is_complete: false,
            origin: self.definition.origin,
            counters: self.definition.counters_digest(),
            entries: &[],
        };
        if history.verdict(peer.link) != Verdict::Verified {
            return Ok(NextPage::Unverified(page));
        }

        self.check_audit(keys, b"")?;
        page.from = self.page_start(&progress, sent);
        page.to = page.from;
        let mut builder = PageBuilder {
            entries: EntryWriter::new(entries, page.origin, page.from),
            read_cost: 0,
            oversized: Vec::new(),
            counts,
        };
        let recipient = Recipient {
            source: progress.source(peer.link),
            acknowledged: progress.acknowledged.sequence,
            page_start: page.from.sequence,
        };
        page.is_complete = self.add_changes(keys, &recipient, &mut page.to, &mut builder);
        self.state.read_through = self.state.read_through.max(page.to.sequence);
        self.add_copy(keys, &mut page.to, &mut builder)?;
        for key in &builder.oversized {
            self.record_oversized(key);
        }
        debug_assert!(
            page.is_complete || page.to.copy == page.from.copy,
            "the copy continues only after the last change"
        );
        Ok(NextPage::Changes {
            header: page,
            cost: builder.cost(),
        })
    }

    fn page_start(&self, progress: &Progress, sent: Option<Position>) -> Position {
        let start = match sent {
            Some(sent) if sent.sequence >= progress.acknowledged.sequence => sent,
            // The session is new, or the other region has got further through an earlier one.
            _ => progress.acknowledged,
        };
        Position {
            sequence: start.sequence,
            copy: self.resume_copy(start.copy),
        }
    }

    /// Adds the changes after `position` that did not come from the recipient, and advances it.
    /// Returns whether it has passed the last change.
    fn add_changes(
        &self,
        keys: &impl Keys,
        recipient: &Recipient,
        position: &mut Position,
        page: &mut PageBuilder<'_>,
    ) -> bool {
        for (change, key) in self.changes_after(position.sequence) {
            if page.is_full() {
                return false;
            }
            let key = self.key(key);
            position.sequence = change.sequence;
            page.read_cost += keys.read_cost(&key);
            if change.route.source == recipient.source {
                continue;
            }
            // A part can outlast its strategy, or predate a counter prefix.
            let is_part = change.reach != Reach::Whole
                && self.definition.merges_elements()
                && !self.definition.is_counter(key.bytes);
            let sent = SentChange {
                sequence: change.sequence,
                version: change.version,
                hops: change.route.hops,
                is_snapshot: is_part
                    && self.is_snapshot(&key, change.sequence)
                    && keys.raw_record(&key).is_some(),
            };
            if !is_part || sent.is_snapshot {
                self.add_entry(keys, &key, Some(sent), page);
            } else if self.put_part(keys, &key, sent, recipient, &mut page.entries) {
                page.counts.sent += 1;
            }
        }
        true
    }

    /// Continues the initial copy from `position`, and advances it.
    fn add_copy(
        &mut self,
        keys: &mut impl Keys,
        position: &mut Position,
        page: &mut PageBuilder<'_>,
    ) -> Result<(), String> {
        while !position.copy.is_done() && !page.is_full() {
            page.read_cost += BUCKET_COST;
            for key in self.copy_next(keys, &mut position.copy) {
                let key = self.key(&key);
                check_length(keys, &key)?;
                page.read_cost += keys.read_cost(&key);
                // A key that predates its counter prefix has no share yet.
                if self.definition.is_counter(key.bytes) {
                    self.update_counter(keys, &key, None);
                }
                // A key with a change of its whole value is sent as that, with its version.
                if self.change_of(&key).is_none() {
                    self.add_entry(keys, &key, None, page);
                }
            }
        }
        Ok(())
    }

    /// Adds a key with its current value.
    fn add_entry(
        &self,
        keys: &impl Keys,
        key: &Key<'_>,
        change: Option<SentChange>,
        page: &mut PageBuilder<'_>,
    ) {
        if self.definition.is_counter(key.bytes) {
            page.entries
                .put_counter(change, key.bytes, &self.shares_of(key));
            page.counts.sent += 1;
            return;
        }
        let mut record = keys.raw_record(key);
        if record.is_some_and(|record| is_oversized(keys, key, record)) {
            page.counts.oversized += 1;
            page.oversized.push(key.bytes.into());
            record = None;
        }
        match (record, change) {
            (Some(record), _) => {
                // The copy follows the last change.
                let sequence = change.map_or(u64::MAX, |change| change.sequence);
                let included = self.included_in(key, record, sequence);
                page.entries
                    .put_record(change, &keys.portable(record), included.as_ref());
            }
            // A snapshot is no write, so it must not delete the other region's value.
            (None, Some(change)) if change.is_snapshot => return,
            // The key was deleted, or has expired or been evicted since the change.
            (None, Some(change)) => page.entries.put_absent(change, key.bytes),
            (None, None) => return,
        }
        page.counts.sent += 1;
    }
}

/// A page that is being filled.
struct PageBuilder<'a> {
    entries: EntryWriter<'a>,
    /// The work besides writing the entries, in bytes.
    read_cost: usize,
    /// The keys whose values it leaves out.
    oversized: Vec<Box<[u8]>>,
    counts: &'a mut Counts,
}

impl PageBuilder<'_> {
    fn cost(&self) -> usize {
        self.read_cost + self.entries.bytes()
    }

    fn is_full(&self) -> bool {
        self.cost() >= PAGE_BYTES
    }
}
