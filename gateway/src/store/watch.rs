//! Watchers, and the feeds that they share.
//!
//! A feed long-polls `KV.WATCH` for one range with one client's credentials, and serves every
//! watcher with the same credentials inside that range. The server therefore checks permissions on
//! every poll. A feed's only state is a revision, so it resumes on a new leader.

use super::fanout::{Buffered, Fanout};
use super::pb::Event;
use super::{Command, KeyRange, RETRY_DELAY, Store, Stores};
use crate::caller::Caller;
use crate::pool::{Pool, PoolError};
use crate::tenants::Resource;
use shards::share::{Limit, Permit};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;
use tokio::sync::mpsc::UnboundedSender;
use tokio::task::AbortHandle;
use tokio::time::sleep;
use wire::Code;

/// Watchers in this process.
const WATCHERS: Limit = Limit::per_tenant(100_000);

/// With this many feeds, a client's further feeds cover the widest prefix that it may read.
const NARROW_FEEDS_MAX: usize = 8;

/// Length of one poll, which is how long a revoked credential can keep a watch open.
const POLL_TIMEOUT: Duration = Duration::from_secs(2);

/// The reply to `KV.WATCH`: the store's revision, the revision to continue from, and the events.
type Changes = (i64, i64, Vec<Event>);

/// The running feeds.
#[derive(Clone)]
pub(super) struct Feeds {
    running: Arc<Mutex<Vec<Weak<Feed>>>>,
    watchers: Resource,
}

/// A polling task, which stops with its last watcher.
struct Feed {
    caller: Caller,
    range: KeyRange,
    fanout: Arc<Mutex<Fanout>>,
    task: AbortHandle,
}

/// A position in the changes of a key range.
pub(crate) struct Watcher {
    feed: Arc<Feed>,
    handle: u64,
    range: KeyRange,
    _permit: Permit,
}

impl Store {
    /// Reads about `limit` changes from revision `from`, or from the oldest retained one if that is
    /// zero.
    pub(crate) async fn history(
        &self,
        range: &KeyRange,
        from: i64,
        limit: i64,
    ) -> Result<Changes, PoolError> {
        let mut start = from.max(1);
        loop {
            match self
                .call_idempotent(changes(range, start).positive("LIMIT", limit))
                .await
            {
                Err(error) if from == 0 => start = compacted_revision(&error).ok_or(error)?,
                result => return result,
            }
        }
    }

    /// Watches `range` from revision `from`, or from now if that is zero. Also returns the current
    /// revision. `id` is sent to `ready` whenever the watcher should be read.
    pub(crate) async fn watch(
        &self,
        range: KeyRange,
        from: i64,
        id: i64,
        ready: UnboundedSender<i64>,
    ) -> Result<(Watcher, i64), PoolError> {
        let feeds = &self.stores.feeds;
        // Checks the permissions, and that `from` is not compacted.
        let (revision,): (i64,) = self
            .call_idempotent(changes(&range, from).positive("LIMIT", 1))
            .await?;
        let permit = feeds
            .watchers
            .try_take(&self.stores.pool.tenants().of(&self.caller), 1)?;
        let feed = match feeds.join(self, &range, revision + 1, NARROW_FEEDS_MAX)? {
            Some(feed) => feed,
            None => feeds
                .join(self, &self.widen(&range).await, revision + 1, usize::MAX)?
                .ok_or(PoolError::Busy)?,
        };
        let handle = lock(&feed.fanout).subscribe(
            range.clone(),
            if from > 0 { from } else { revision + 1 },
            id,
            ready,
        );
        Ok((
            Watcher {
                feed,
                handle,
                range,
                _permit: permit,
            },
            revision,
        ))
    }

    /// The widest prefix around `range` that the caller may watch, or `range` itself if there is
    /// none.
    async fn widen(&self, range: &KeyRange) -> KeyRange {
        let prefix = |length| KeyRange::prefix(range.key.slice(..length));
        let lengths: Vec<usize> = (0..=range.key.len()).collect();
        let longest = lengths
            .partition_point(|length| prefix(*length).covers(range))
            .saturating_sub(1);
        if self.may_watch(&prefix(0)).await {
            return prefix(0);
        }
        if longest == 0 || !self.may_watch(&prefix(longest)).await {
            return range.clone();
        }
        let mut denied = 0_usize;
        let mut allowed = longest;
        while allowed - denied > 1 {
            let middle = denied.midpoint(allowed);
            if self.may_watch(&prefix(middle)).await {
                allowed = middle
            } else {
                denied = middle
            }
        }
        prefix(allowed)
    }

    async fn may_watch(&self, range: &KeyRange) -> bool {
        self.call_idempotent::<Changes>(changes(range, 0))
            .await
            .is_ok()
    }
}

impl Feeds {
    pub(super) fn new(pool: &Pool) -> Feeds {
        Feeds {
            running: Arc::default(),
            watchers: pool.tenants().resource("watchers", WATCHERS),
        }
    }

    /// Finds a feed that covers `range`, or starts one unless these credentials already have
    /// `feeds_max`.
    fn join(
        &self,
        store: &Store,
        range: &KeyRange,
        from: i64,
        feeds_max: usize,
    ) -> Result<Option<Arc<Feed>>, PoolError> {
        let mut running = lock(&self.running);
        running.retain(|feed| feed.strong_count() > 0);
        let mut count = 0;
        for feed in running.iter().filter_map(Weak::upgrade) {
            if feed.caller.namespace == store.caller.namespace
                && feed.caller.proof == store.caller.proof
            {
                if feed.range.covers(range) && !lock(&feed.fanout).has_failed() {
                    return Ok(Some(feed));
                }
                count += 1;
            }
        }
        if count >= feeds_max {
            return Ok(None);
        }
        let caller = Caller {
            trace: None,
            ..store.caller.clone()
        };
        let stores = Arc::new(Stores {
            pool: store.stores.pool.reserve_dedicated(&caller)?,
            feeds: self.clone(),
        });
        let fanout = Arc::new(Mutex::new(Fanout::new(from)));
        let task = tokio::spawn(poll(
            stores.open(caller.clone()),
            range.clone(),
            from,
            fanout.clone(),
        ))
        .abort_handle();
        let feed = Arc::new(Feed {
            caller,
            range: range.clone(),
            fanout,
            task,
        });
        running.push(Arc::downgrade(&feed));
        Ok(Some(feed))
    }
}

async fn poll(store: Store, range: KeyRange, mut from: i64, fanout: Arc<Mutex<Fanout>>) {
    loop {
        match store
            .block::<Changes>(changes(&range, from), POLL_TIMEOUT)
            .await
        {
            // The server only reports a reset during a poll. After one between polls, it takes
            // `from` for a future revision.
            Ok((revision, ..)) if from > revision + 1 => {
                return lock(&fanout).fail(PoolError::Refused(
                    "FUTUREREV the store was reset during the watch".to_owned(),
                ));
            }
            Ok((_, next, events)) => {
                from = next;
                lock(&fanout).publish(events, next);
            }
            Err(error) if error.is_throttled() => sleep(RETRY_DELAY).await,
            Err(error) => {
                let Some(compacted) = compacted_revision(&error) else {
                    return lock(&fanout).fail(error);
                };
                from = compacted;
                lock(&fanout).skip_to(from);
            }
        }
    }
}

impl Watcher {
    /// Every event up to this revision has been read.
    pub(crate) fn revision(&self) -> i64 {
        lock(&self.feed.fanout).position(self.handle) - 1
    }

    /// Reads some whole revisions, possibly none, without waiting for new ones. With `through`, it
    /// reads nothing later, and repeated calls reach that revision even while the feed is blocked
    /// at an earlier one.
    pub(crate) async fn read(
        &self,
        store: &Store,
        through: Option<i64>,
    ) -> Result<Vec<Event>, PoolError> {
        let (from, buffered) = lock(&self.feed.fanout).read(self.handle)?;
        let (mut events, end) = match buffered {
            Buffered::Events { events, end } => (events, end),
            Buffered::Nothing if through.is_none() => (Vec::new(), from),
            Buffered::Nothing | Buffered::Evicted => match store
                .renewed()
                .call_idempotent::<Changes>(changes(&self.range, from))
                .await
            {
                // The revision exists, but a large delete is still adding to it.
                Ok((revision, next, _)) if next == from && revision >= from => {
                    sleep(RETRY_DELAY).await;
                    (Vec::new(), from)
                }
                Ok((_, next, events)) => (events, next),
                // Compaction does not harm a watcher that is up to date: the feed's pending poll
                // accounts for those revisions.
                Err(error)
                    if error.is_throttled()
                        || (error.server_code() == Code::Compacted
                            && matches!(buffered, Buffered::Nothing)) =>
                {
                    sleep(RETRY_DELAY).await;
                    (Vec::new(), from)
                }
                Err(error) => return Err(error),
            },
        };
        let end = through.map_or(end, |through| end.min(through + 1));
        events.retain(|event| event.revision() < end);
        lock(&self.feed.fanout).advance(self.handle, end);
        Ok(events)
    }
}

impl Drop for Watcher {
    fn drop(&mut self) {
        lock(&self.feed.fanout).unsubscribe(self.handle);
    }
}

impl Drop for Feed {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// The oldest retained revision, if `error` reports a compaction.
pub(crate) fn compacted_revision(error: &PoolError) -> Option<i64> {
    error.server_error()?.next_revision()?.try_into().ok()
}

fn changes(range: &KeyRange, from: i64) -> Command {
    Command::new("KV.WATCH")
        .keys(&range.key, &range.end)
        .positive("FROM", from)
        .arg("PREV")
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{caller, pool};
    use tokio::sync::mpsc::unbounded_channel;

    async fn watch(stores: &Arc<Stores>, user: &str) -> Result<Watcher, String> {
        let watched = stores
            .open(caller(user))
            .watch(KeyRange::single("k"), 0, 0, unbounded_channel().0)
            .await;
        watched
            .map(|(watcher, _)| watcher)
            .map_err(|error| error.to_string())
    }

    #[tokio::test]
    async fn a_user_leaves_watchers_for_others() {
        let stores = Stores::new(pool("watchers"));
        let first = watch(&stores, "a").await.unwrap();
        let _rest = stores
            .feeds
            .watchers
            .try_take(first._permit.tenant(), WATCHERS.each() - 1)
            .unwrap();
        assert!(
            watch(&stores, "a")
                .await
                .is_err_and(|why| why.starts_with("LIMIT share of watchers"))
        );
        assert!(watch(&stores, "b").await.is_ok());
        drop(first);
        assert!(watch(&stores, "a").await.is_ok());
    }

    #[tokio::test]
    async fn a_user_leaves_dedicated_connections_for_the_feeds_of_others() {
        let stores = Stores::new(pool("feeds"));
        stores.pool.ask(&caller("a"), &["PING"]).await.unwrap();
        let held: Vec<_> =
            std::iter::from_fn(|| stores.pool.reserve_dedicated(&caller("a")).ok()).collect();
        assert_eq!(held.len(), 4096);
        assert!(
            watch(&stores, "a")
                .await
                .is_err_and(|why| why.starts_with("LIMIT share of dedicated-connections"))
        );
        assert!(
            stores
                .pool
                .ask_blocking(&caller("a"), &["PING"])
                .await
                .is_err_and(|error| error.server_code() == Code::Limit)
        );
        assert!(
            held[0].ask_blocking(&caller("a"), &["PING"]).await.is_ok()
                && watch(&stores, "b").await.is_ok()
        );
    }
}
