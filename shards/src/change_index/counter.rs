//! Counters: each region adds to its own share, and the key holds the sum.
//!
//! Commands run on the key as usual. The index compares it with the total that it last stored
//! there, and adds the difference to this region's share. Shares merge in any order with the same
//! result, so the regions converge without losing an increment.
//!
//! This file has the arithmetic, and `counter_rows` applies it to rows and keys.

use super::codec::{put_list, put_numbers, take_list, take_numbers};
use super::version::sequence_at;
use crate::storage::record::Deadline;
use std::cmp::Reverse;

/// The expiry time of what does not expire. Adding one makes it a single byte in a row.
pub(super) const NEVER: u64 = u64::MAX;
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

/// The value and the expiry time of a counter's key. The default has expired.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Total {
    pub(super) sum: i64,
    pub(super) expires_at: u64,
}

#[derive(Clone, Default, PartialEq, Eq)]
pub(super) struct Counter {
    /// What the index last stored in the key.
    pub(super) stored_total: Total,
    /// The time of its row in the expiry schedule, or zero if it has none.
    pub(super) due_ms: u64,
    /// Sorted by origin.
    pub(super) shares: Vec<Share>,
}

impl Share {
    pub(super) fn is_live(&self, now: u64) -> bool {
        self.expires_at > now
    }

    /// Of two shares of one region, the higher rank wins: the later, and then the one that expires
    /// first.
    fn rank(&self) -> impl Ord + use<> {
        (self.time, Reverse(self.expires_at), self.count)
    }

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
    pub(super) fn decode(mut row: &[u8]) -> Option<Counter> {
        let [sum, expiry, due_ms] = take_numbers(&mut row)?;
        Some(Counter {
            stored_total: Total {
                sum: sum as i64,
                expires_at: expiry.wrapping_sub(1),
            },
            due_ms,
            shares: take_list(&mut row, Share::take)?,
        })
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let Total { sum, expires_at } = self.stored_total;
        let mut row = Vec::with_capacity(128);
        put_numbers(
            &mut row,
            [sum as u64, expires_at.wrapping_add(1), self.due_ms],
        );
        put_list(&mut row, &self.shares, Share::put);
        row
    }

    pub(super) fn merge(&mut self, share: Share) {
        match self
            .shares
            .binary_search_by_key(&share.origin, |known| known.origin)
        {
            Ok(index) if share.rank() > self.shares[index].rank() => self.shares[index] = share,
            Err(index) if self.shares.len() < SHARES_MAX => self.shares.insert(index, share),
            _ => {}
        }
    }

    /// Accounts for what clients have done to the key, which is now `actual`.
    pub(super) fn absorb(&mut self, actual: Option<Total>, own_origin: u64, now: u64) {
        let expected = Some(self.stored_total).filter(|total| total.expires_at > now);
        if actual == expected {
            return;
        }
        let Some(actual) = actual else {
            // A client has reset the counter. That ends the shares that this region has seen.
            return self.expire_shares_by(0);
        };
        self.expire_shares_by(actual.expires_at);

        let expected = expected.unwrap_or_default();
        let own = self.shares.iter().find(|share| share.origin == own_origin);
        // Even an expired share must be superseded, whatever the wall clock has done since.
        let time_min = own.map_or(0, |own| own.time.saturating_add(1));
        let live = own.filter(|own| own.is_live(now));
        let added = actual.sum.saturating_sub(expected.sum);
        let expires_at = match live {
            // The key's expiry time is that of its last share, and a mere increment must not extend
            // this one to it.
            Some(own) if actual.expires_at == expected.expires_at => own.expires_at,
            _ => actual.expires_at,
        };
        self.merge(Share {
            origin: own_origin,
            time: time_min.max(sequence_at(now)),
            count: live.map_or(0, |own| own.count).saturating_add(added),
            expires_at,
        });
    }

    /// A share that was created before another region's `EXPIRE` arrived must not keep the key
    /// alive forever.
    pub(super) fn spread_expiry(&mut self, now: u64) {
        if let Some(last) = self.expiry_times().filter(|at| *at > now).max() {
            self.expire_shares_by(last);
        }
    }

    fn expire_shares_by(&mut self, at_ms: u64) {
        for share in &mut self.shares {
            share.expires_at = share.expires_at.min(at_ms);
        }
    }

    /// Those of the shares that have one, past or future.
    pub(super) fn expiry_times(&self) -> impl Iterator<Item = u64> {
        self.shares
            .iter()
            .map(|share| share.expires_at)
            .filter(|at| *at != NEVER)
    }

    /// What the key must hold, or `None` if all shares have expired.
    pub(super) fn total(&self, now: u64) -> Option<Total> {
        let live = || self.shares.iter().filter(|share| share.is_live(now));
        let expires_at = live().map(|share| share.expires_at).max()?;
        let sum: i128 = live().map(|share| i128::from(share.count)).sum();
        Some(Total {
            sum: sum.clamp(i64::MIN.into(), i64::MAX.into()) as i64,
            expires_at,
        })
    }
}
