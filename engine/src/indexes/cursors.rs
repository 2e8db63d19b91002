//! The unread rows of aggregations with `WITHCURSOR`. All cores share them, because a client may
//! read through another connection.

use base::request::Request;
use netio::MonotonicNs;
use search::{Args, Error, Page, Paging, Record, Result, Stream};
use shards::Db;
use shards::acl::Permissions;
use shards::share::{Limit, Permit, Refusal, Shares, Tenant};
use std::collections::BTreeMap;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Mutex, MutexGuard, PoisonError};
use wire::error::SearchError;

const BYTES: Limit = Limit::per_tenant(128 << 20);
/// The least that a cursor is charged, which limits their number.
const CURSOR_BYTES_MIN: usize = 64 << 10;

#[derive(Default)]
pub(crate) struct Cursors {
    open: Mutex<BTreeMap<u64, Cursor>>,
    /// No cursor expires before this time. Zero if there is none.
    next_expiry_ns: AtomicU64,
}

/// Who may use a cursor. Its rows were chosen under these permissions, so a change of them
/// invalidates it.
#[derive(PartialEq)]
pub(crate) struct Owner {
    pub(crate) db: Db,
    pub(crate) index: String,
    pub(crate) name: Vec<u8>,
    /// `None` if they allow everything.
    pub(crate) rights: Option<Permissions>,
}

/// What a new cursor needs besides its rows.
pub(crate) struct Opening {
    pub(crate) owner: Owner,
    pub(crate) tenant: Tenant,
    pub(crate) paging: Paging,
    /// The cursor gets the first free ID from this one on.
    pub(crate) id: u64,
    pub(crate) at: MonotonicNs,
}

/// The aggregation that yields a cursor's further rows.
pub(crate) struct Remainder {
    pub(crate) request: Request,
    pub(crate) stream: Stream,
}

pub(crate) enum Read {
    /// With the cursor's ID, or zero after the last page.
    Page(Page, u64),
    /// The cursor is closed until the caller opens it again with further rows.
    Exhausted(Box<Remainder>, Paging),
}

struct Cursor {
    owner: Owner,
    paging: Paging,
    total: u64,
    unread: std::vec::IntoIter<Record>,
    remainder: Option<Box<Remainder>>,
    expires_ns: u64,
    _permit: Permit,
}

impl Cursors {
    /// Returns the first page of `result`, and the ID under which the rest is kept, or zero if
    /// nothing is left.
    pub(crate) fn open(
        &self,
        shares: &Shares,
        opening: Opening,
        mut result: Page,
        remainder: Option<Box<Remainder>>,
    ) -> Result<(Page, u64)> {
        let Opening {
            owner,
            tenant,
            paging,
            id,
            at,
        } = opening;
        if result.records.len() <= paging.count && remainder.is_none() {
            return Ok((result, 0));
        }
        self.expire(at);
        let unread = result
            .records
            .split_off(paging.count.min(result.records.len()));
        let request_bytes = remainder
            .as_ref()
            .map_or(0, |rest| rest.request.args().size_bytes());
        let bytes = unread
            .iter()
            .map(Record::bytes)
            .sum::<usize>()
            .max(CURSOR_BYTES_MIN)
            + request_bytes;
        let refused =
            |rejection: Refusal| Error::new("LIMIT", wire::error::split(&rejection.to_string()).1);
        let _permit = shares.try_take(BYTES, &tenant, bytes).map_err(refused)?;
        let mut open = self.lock();
        let id = (id..)
            .find(|id| !open.contains_key(id))
            .expect("few IDs are in use");
        let expires_ns = self.schedule(at, paging);
        open.insert(
            id,
            Cursor {
                owner,
                paging,
                total: result.total,
                unread: unread.into_iter(),
                remainder,
                expires_ns,
                _permit,
            },
        );
        Ok((result, id))
    }

    /// `options` may change the page size and the idle time.
    pub(crate) fn read(
        &self,
        id: u64,
        owner: &Owner,
        options: &mut Args<'_>,
        now: MonotonicNs,
    ) -> Result<Read> {
        self.expire(now);
        let mut open = self.lock();
        let cursor = open.get_mut(&id).filter(|cursor| cursor.owner == *owner);
        let cursor = cursor.ok_or_else(|| Error::search(SearchError::UnknownCursor(id)))?;
        cursor.paging = cursor
            .paging
            .parse(options)
            .and_then(|paging| options.finish().map(|()| paging))?;
        let paging = cursor.paging;
        if cursor.unread.len() == 0
            && let Some(remainder) = cursor.remainder.take()
        {
            open.remove(&id);
            return Ok(Read::Exhausted(remainder, paging));
        }
        cursor.expires_ns = self.schedule(now, paging);
        let page = Page {
            total: cursor.total,
            records: cursor.unread.by_ref().take(cursor.paging.count).collect(),
        };
        if cursor.unread.len() > 0 || cursor.remainder.is_some() {
            return Ok(Read::Page(page, id));
        }
        open.remove(&id);
        Ok(Read::Page(page, 0))
    }

    pub(crate) fn delete(&self, id: u64, owner: &Owner) -> Result<()> {
        let deleted = self
            .lock()
            .extract_if(id..=id, |_, cursor| cursor.owner == *owner)
            .next();
        deleted
            .map(drop)
            .ok_or_else(|| Error::search(SearchError::UnknownCursorToDelete))
    }

    /// Frees the cursors of the databases and indexes that `is_gone` accepts.
    pub(crate) fn close(&self, is_gone: impl Fn(Db, &str) -> bool) {
        let closed: Vec<_> = self
            .lock()
            .extract_if(.., |_, cursor| {
                is_gone(cursor.owner.db, &cursor.owner.index)
            })
            .collect();
        drop(closed);
    }

    /// Frees the cursors that have been idle for too long. Takes no lock unless one may be due.
    pub(crate) fn expire(&self, now: MonotonicNs) {
        if !(1..=now.0).contains(&self.next_expiry_ns.load(Relaxed)) {
            return;
        }
        let mut open = self.lock();
        let expired: Vec<_> = open
            .extract_if(.., |_, cursor| cursor.expires_ns <= now.0)
            .collect();
        self.next_expiry_ns.store(
            open.values()
                .map(|cursor| cursor.expires_ns)
                .min()
                .unwrap_or(0),
            Relaxed,
        );
        // Other cores need not wait while the rows are freed.
        drop((open, expired));
    }

    /// The expiry time of a cursor that is used now. The caller must hold the lock.
    fn schedule(&self, now: MonotonicNs, paging: Paging) -> u64 {
        let expires_ns = now.0 + paging.idle_ms * 1_000_000;
        let next_ns = self.next_expiry_ns.load(Relaxed);
        self.next_expiry_ns.store(
            if next_ns == 0 {
                expires_ns
            } else {
                next_ns.min(expires_ns)
            },
            Relaxed,
        );
        expires_ns
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<u64, Cursor>> {
        self.open.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
