//! Counters: each region adds to its own share, and the key holds the sum.
//!
//! Commands run on the key as usual. The index compares it with the sum that it last stored there,
//! and adds the difference to this region's share.

use super::codec::{put_list, put_numbers, take_list, take_numbers};
use super::partition::{COUNTER, COUNTER_DUE, Partition, Route, TICK_BITS, row_key};
use crate::key::Key;
use crate::number::parse_i64;
use crate::shard::{Deadline, Expiry, Kind};
use std::cmp::Reverse;

const NEVER: u64 = u64::MAX;
/// How often an expired share is examined while another region has yet to acknowledge it.
const RETRY_MS: u64 = 10_000;
/// Regions, including former ones. Further shares are ignored, which keeps a row within its size
/// limit.
const SHARES_MAX: usize = 1024;

/// What one region has counted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Share {
    origin: u64,
    /// Rises whenever its region changes it. Other regions may only bring its expiry forward.
    time: u64,
    count: i64,
    expires_at: u64,
}

#[derive(Clone, Default, PartialEq, Eq)]
struct Counter {
    /// The value and the expiry time that the key was given.
    shown: (i64, u64),
    /// The time of its row in the schedule, or zero.
    due: u64,
    /// Sorted by origin.
    shares: Vec<Share>,
}

impl Share {
    pub(super) fn put(out: &mut Vec<u8>, share: &Share) {
        put_numbers(
            out,
            [
                share.origin,
                share.time,
                share.count as u64,
                share.expires_at.wrapping_add(1),
            ],
        );
    }

    pub(super) fn take(input: &mut &[u8]) -> Option<Share> {
        let [origin, time, count, expiry] = take_numbers(input)?;
        Some(Share {
            origin,
            time,
            count: count as i64,
            expires_at: expiry
                .checked_sub(1)
                .map_or(NEVER, |at| Deadline(at).clamped().0),
        })
    }
}

impl Counter {
    fn decode(mut row: &[u8]) -> Option<Counter> {
        let [sum, expiry, due] = take_numbers(&mut row)?;
        Some(Counter {
            shown: (sum as i64, expiry.wrapping_sub(1)),
            due,
            shares: take_list(&mut row, Share::take)?,
        })
    }

    fn encode(&self) -> Vec<u8> {
        let mut row = Vec::with_capacity(128);
        put_numbers(
            &mut row,
            [self.shown.0 as u64, self.shown.1.wrapping_add(1), self.due],
        );
        put_list(&mut row, &self.shares, Share::put);
        row
    }

    fn merge(&mut self, share: Share) {
        let rank = |share: &Share| (share.time, Reverse(share.expires_at), share.count);
        match self
            .shares
            .binary_search_by_key(&share.origin, |known| known.origin)
        {
            Ok(index) => self.shares[index] = std::cmp::max_by_key(self.shares[index], share, rank),
            Err(index) if self.shares.len() < SHARES_MAX => self.shares.insert(index, share),
            Err(_) => {}
        }
    }

    /// Accounts for what clients have done to the key.
    fn absorb(&mut self, actual: Option<(i64, u64)>, origin: u64, now: u64) {
        let shown = Some(self.shown).filter(|(_, expires_at)| *expires_at > now);
        if actual == shown {
            return;
        }
        let (value, expires_at) = actual.unwrap_or_default();
        self.shares
            .iter_mut()
            .for_each(|share| share.expires_at = share.expires_at.min(expires_at));
        if actual.is_some() {
            let own = self.shares.iter().find(|share| share.origin == origin);
            let time = own
                .map_or(0, |own| own.time.saturating_add(1))
                .max(now << TICK_BITS);
            let (live, (sum, shown_expiry)) = (
                own.filter(|own| own.expires_at > now),
                shown.unwrap_or_default(),
            );
            let count = live
                .map_or(0, |own| own.count)
                .saturating_add(value.saturating_sub(sum));
            let expires_at = live
                .filter(|_| expires_at == shown_expiry)
                .map_or(expires_at, |own| own.expires_at);
            self.merge(Share {
                origin,
                time,
                count,
                expires_at,
            });
        }
    }

    /// A share that was created before another region's `EXPIRE` arrived must not keep the key
    /// alive forever.
    fn spread_expiry(&mut self, now: u64) {
        if let Some(last) = self.expiry_times().filter(|at| *at > now).max() {
            self.shares
                .iter_mut()
                .for_each(|share| share.expires_at = share.expires_at.min(last));
        }
    }

    fn expiry_times(&self) -> impl Iterator<Item = u64> {
        self.shares
            .iter()
            .map(|share| share.expires_at)
            .filter(|at| *at != NEVER)
    }

    fn sum(&self, now: u64) -> Option<(i64, u64)> {
        let live = || self.shares.iter().filter(|share| share.expires_at > now);
        let sum = live()
            .map(|share| i128::from(share.count))
            .sum::<i128>()
            .clamp(i64::MIN.into(), i64::MAX.into());
        live()
            .map(|share| share.expires_at)
            .max()
            .map(|expires_at| (sum as i64, expires_at))
    }
}

impl Partition<'_> {
    /// Brings a counter and its key up to date, with the shares that came from another region.
    pub(super) fn update_counter(&mut self, key: &Key<'_>, received: Option<(&[Share], Route)>) {
        let (origin, now) = (self.definition.origin, self.now);
        let name = [&row_key(COUNTER, origin), key.bytes].concat();
        let stored = self
            .rows
            .row(&name)
            .and_then(Counter::decode)
            .unwrap_or_default();
        let found = self
            .shard
            .peek(self.db, key, now)
            .filter(|found| found.kind == Kind::String);
        let actual = found.and_then(|found| {
            Some((
                parse_i64(found.value)?,
                found.deadline.map_or(NEVER, |at| at.0),
            ))
        });

        let mut counter = stored.clone();
        counter.absorb(actual, origin, now);
        received
            .iter()
            .flat_map(|(shares, _)| *shares)
            .for_each(|share| counter.merge(*share));
        counter.spread_expiry(now);
        let sum = counter.sum(now);
        if sum != actual {
            self.show(key, sum);
        }
        let route = received
            .filter(|(shares, _)| *shares == counter.shares)
            .map(|(_, route)| route)
            .unwrap_or_default();
        let matters = |share: &&Share| share.expires_at > now || !route.may_be_circular();
        if sum != actual
            || counter
                .shares
                .iter()
                .filter(matters)
                .ne(stored.shares.iter().filter(matters))
        {
            self.record(key, None, route);
        }
        // An expired share is a tombstone for its earlier versions.
        if counter.expiry_times().any(|at| at <= now) && self.change_of(key).is_none() {
            counter.shares.retain(|share| share.expires_at > now);
        }

        counter.shown = sum.unwrap_or_default();
        let due = counter
            .expiry_times()
            .map(|at| if at > now { at } else { now + RETRY_MS })
            .min();
        counter.due = due.map_or(0, |due| {
            if stored.due > now {
                due.min(stored.due)
            } else {
                due
            }
        });
        if counter.due != stored.due {
            for (due, row) in [(stored.due, None), (counter.due, Some(&[][..]))]
                .into_iter()
                .filter(|(due, _)| *due > 0)
            {
                self.rows.set(
                    &[
                        &row_key(COUNTER_DUE, origin)[..],
                        &due.to_be_bytes(),
                        key.bytes,
                    ]
                    .concat(),
                    row,
                );
            }
            self.note_event();
        }
        if counter != stored {
            self.rows.set(
                &name,
                (!counter.shares.is_empty())
                    .then(|| counter.encode())
                    .as_deref(),
            );
        }
    }

    pub(super) fn shares_of(&self, key: &Key<'_>) -> Vec<Share> {
        self.rows
            .row(&[&row_key(COUNTER, self.definition.origin), key.bytes].concat())
            .and_then(Counter::decode)
            .unwrap_or_default()
            .shares
    }

    fn show(&mut self, key: &Key<'_>, sum: Option<(i64, u64)>) {
        match sum {
            Some((sum, expires_at)) => {
                let expiry = if expires_at == NEVER {
                    Expiry::Never
                } else {
                    Expiry::At(Deadline(expires_at))
                };
                self.shard.put(
                    self.db,
                    key,
                    Kind::String,
                    sum.to_string().as_bytes(),
                    expiry,
                    self.now,
                );
            }
            None => _ = self.shard.delete(self.db, key, self.now),
        }
        self.log_key(key);
    }

    /// When the next share expires, and its key.
    pub(super) fn next_counter_expiry(&self) -> Option<(u64, &[u8])> {
        let prefix = row_key(COUNTER_DUE, self.definition.origin);
        let (due, key) = self
            .rows
            .rows_from(&prefix)
            .next()?
            .0
            .strip_prefix(&prefix)?
            .split_first_chunk()?;
        Some((u64::from_be_bytes(*due), key))
    }

    /// Updates the counters with expired shares, and returns their number.
    pub(super) fn expire_counters(&mut self, count_max: usize) -> usize {
        for count in 0..count_max {
            let Some((_, key)) = self
                .next_counter_expiry()
                .filter(|(due, _)| *due <= self.now)
            else {
                return count;
            };
            let key = key.to_vec();
            self.update_counter(&self.shard.key(&key), None);
        }
        count_max
    }

    /// Deletes the rows of counters that were cleared, and returns their number.
    pub(super) fn purge_counters(&mut self, count_max: usize) -> usize {
        let outdated = [COUNTER, COUNTER_DUE].into_iter().flat_map(|kind| {
            let current = row_key(kind, self.definition.origin);
            self.rows
                .rows_from(&[kind])
                .take_while(move |(key, _)| *key < &current[..])
        });
        let outdated: Vec<Vec<u8>> = outdated
            .take(count_max)
            .map(|(key, _)| key.to_vec())
            .collect();
        outdated.iter().for_each(|key| self.rows.set(key, None));
        outdated.len()
    }
}
