//! Keeps each [counter](super::counter)'s row, its key and its place in the expiry schedule in
//! step.
//!
//! The rows' keys start with this region's origin. Clearing the counters raises that, which hides
//! all rows at once, and maintenance deletes them later.

use super::counter::{Counter, NEVER, Share, Total};
use super::rows::{COUNTER, COUNTER_DUE, row_key};
use super::version::Route;
use super::{Keys, Partition};
use crate::key::Key;
use crate::number::parse_i64;
use crate::storage::record::{Deadline, Kind};

/// How often an expired share is examined while another region has yet to acknowledge it.
const RETRY_MS: u64 = 10_000;

impl Partition<'_> {
    /// Brings a counter and its key up to date, with the shares that came from another region.
    pub(super) fn update_counter(
        &mut self,
        keys: &mut impl Keys,
        key: &Key<'_>,
        received: Option<(&[Share], Route)>,
    ) {
        let now = self.now;
        let name = self.counter_row_key(key);
        let stored = self.stored_counter(&name);
        let actual = read_total(keys, key);

        let mut counter = stored.clone();
        counter.absorb(actual, self.definition.origin, now);
        if let Some((shares, _)) = received {
            for share in shares {
                counter.merge(*share);
            }
        }
        counter.spread_expiry(now);
        let total = counter.total(now);
        if total != actual {
            self.write_total(keys, key, total);
        }

        let route = match received {
            // Otherwise the sender lacks something, so the change starts here and goes back to it
            // too.
            Some((shares, route)) if shares == counter.shares => route,
            _ => Route::default(),
        };
        // Regions drop expired shares at different times, so those could go around a cycle forever.
        let matters = |share: &&Share| share.is_live(now) || !route.hops.may_be_circular();
        let has_new_shares = counter
            .shares
            .iter()
            .filter(matters)
            .ne(stored.shares.iter().filter(matters));
        if total != actual || has_new_shares {
            self.replace_change(key, None, route);
        }
        // An expired share is a tombstone for its earlier versions, until no region can send those.
        let has_expired_share = counter.expiry_times().any(|at| at <= now);
        if has_expired_share && self.change_of(key).is_none() {
            counter.shares.retain(|share| share.is_live(now));
        }

        counter.stored_total = total.unwrap_or_default();
        counter.due_ms = self.reschedule(key, &counter, stored.due_ms);
        if counter != stored {
            let row = (!counter.shares.is_empty()).then(|| counter.encode());
            self.rows.set(&name, row.as_deref());
        }
    }

    pub(super) fn shares_of(&self, key: &Key<'_>) -> Vec<Share> {
        self.stored_counter(&self.counter_row_key(key)).shares
    }

    fn counter_row_key(&self, key: &Key<'_>) -> Vec<u8> {
        [&row_key(COUNTER, self.definition.origin), key.bytes].concat()
    }

    fn stored_counter(&self, name: &[u8]) -> Counter {
        self.rows
            .row(name)
            .and_then(Counter::decode)
            .unwrap_or_default()
    }

    fn write_total(&mut self, keys: &mut impl Keys, key: &Key<'_>, total: Option<Total>) {
        match total {
            Some(Total { sum, expires_at }) => {
                let deadline = (expires_at != NEVER).then_some(Deadline(expires_at));
                keys.put_string(key, sum.to_string().as_bytes(), deadline);
            }
            None => _ = keys.delete(key),
        }
        self.log_key(key);
    }

    /// Moves a counter's row in the schedule to when it must next be examined, and returns that
    /// time. Zero stands for no row.
    fn reschedule(&mut self, key: &Key<'_>, counter: &Counter, old_due_ms: u64) -> u64 {
        let now = self.now;
        let times = counter
            .expiry_times()
            .map(|at| if at > now { at } else { now + RETRY_MS });
        let due_ms = match times.min() {
            None => 0,
            // A row that is early does no harm, and moving it would cost every `EXPIRE` two writes.
            Some(due_ms) if old_due_ms > now => due_ms.min(old_due_ms),
            Some(due_ms) => due_ms,
        };
        if due_ms != old_due_ms {
            let prefix = row_key(COUNTER_DUE, self.definition.origin);
            let name = |due_ms: u64| [&prefix[..], &due_ms.to_be_bytes(), key.bytes].concat();
            if old_due_ms > 0 {
                self.rows.set(&name(old_due_ms), None);
            }
            if due_ms > 0 {
                self.rows.set(&name(due_ms), Some(&[]));
            }
            self.events.note();
        }
        due_ms
    }

    /// When the next counter must be examined, and its key.
    pub(super) fn next_counter_expiry(&self) -> Option<(u64, &[u8])> {
        let prefix = row_key(COUNTER_DUE, self.definition.origin);
        let (name, _) = self.rows.rows_from(&prefix).next()?;
        let (due_ms, key) = name.strip_prefix(&prefix)?.split_first_chunk()?;
        Some((u64::from_be_bytes(*due_ms), key))
    }

    /// Updates the counters with expired shares, and returns their number.
    pub(super) fn expire_counters(&mut self, keys: &mut impl Keys, count_max: usize) -> usize {
        let mut count = 0;
        while count < count_max
            && let Some((due_ms, key)) = self.next_counter_expiry()
            && due_ms <= self.now
        {
            let key = key.to_vec();
            self.update_counter(keys, &self.key(&key), None);
            count += 1;
        }
        count
    }

    /// Deletes the rows of counters that were cleared, and returns their number.
    pub(super) fn purge_counters(&mut self, count_max: usize) -> usize {
        let outdated = [COUNTER, COUNTER_DUE].into_iter().flat_map(|kind| {
            let first_current = row_key(kind, self.definition.origin);
            let names = self.rows.rows_from(&[kind]).map(|(name, _)| name);
            names.take_while(move |name| *name < &first_current[..])
        });
        let outdated: Vec<Vec<u8>> = outdated.take(count_max).map(<[u8]>::to_vec).collect();
        for name in &outdated {
            self.rows.set(name, None);
        }
        outdated.len()
    }
}

/// `None` unless the key holds an integer.
fn read_total(keys: &impl Keys, key: &Key<'_>) -> Option<Total> {
    let record = keys.record(key).filter(|record| record.is(Kind::String))?;
    Some(Total {
        sum: parse_i64(record.bare_value())?,
        expires_at: record.deadline().map_or(NEVER, |at| at.0),
    })
}
