//! Applies role changes on this core, and restricts its clients while it is a replica.

use super::{READ_ONLY, ReadRestriction};
use crate::exec::blocking::UnblockReason;
use crate::mesh::scatter_gather::ShardQuery;
use crate::runtime::core::Core;
use base::request::Request;
use base::slot_map::CoreId;
use config::settings::{Origin, Settings};
use netio::{ConnId, Kernel};
use shards::command::{COMMANDS_BY_NUMBER, Flags};
use std::borrow::Cow;
use std::convert::Infallible;
use std::sync::Arc;

impl<K: Kernel> Core<K> {
    /// Whether only the primary may write.
    #[inline]
    pub(crate) fn is_read_only(&self) -> bool {
        let settings = &self.executor.settings;
        (settings.origin.is_some() && settings.replica_read_only) || self.member.is_following()
    }

    /// Why client reads are restricted, if they are.
    #[inline]
    pub(crate) fn read_restriction(&self) -> Option<ReadRestriction> {
        let (settings, following) = (&self.executor.settings, &self.shared.following);
        if settings.origin.is_none() {
            self.member.is_gated().then_some(ReadRestriction::Gated)
        } else if following.is_half() {
            Some(ReadRestriction::Half)
        } else {
            (!settings.replica_serves_stale && !following.is_up()).then_some(ReadRestriction::Stale)
        }
    }

    /// The error for a request that this server rejects as a replica.
    pub(crate) fn replica_error(&mut self, id: ConnId, request: &Request) -> Option<Cow<'static, str>> {
        if self.member.is_member() {
            return self.member_error(id, request);
        }
        self.executor.settings.origin.as_ref()?;
        let writes = |request: &Request| COMMANDS_BY_NUMBER[usize::from(request.command)].flags.has(Flags::WRITE);
        if self.is_read_only() && (writes(request) || self.queued_by(id, request).iter().any(writes)) {
            return Some(READ_ONLY.into());
        }
        let restriction = self.read_restriction()?;
        let hides = |request: &Request| restriction.hides(COMMANDS_BY_NUMBER[usize::from(request.command)]);
        (hides(request) || self.queued_by(id, request).iter().any(hides)).then(|| restriction.text().into())
    }

    /// Applies a change of primary. Call before `settings` take effect.
    pub(crate) fn follow(&mut self, settings: &Settings) {
        let begins = settings.origin.is_some() && self.executor.settings.origin.is_none();
        // A read-only replica leaves expiry to its primary. A writable one must expire keys that the primary does not know.
        self.executor.shard.keep_expired(settings.origin.is_some() && settings.replica_read_only);
        self.configure_member(settings);
        if begins {
            self.leave_all_waits(UnblockReason::Follows);
        }
        self.shared.publish_follows(self.id, settings.origin.is_some());
        if self.id == CoreId(0) {
            self.shared.following.apply(settings, self.now.wall.0);
        }
    }

    /// Completes pending promotions once nothing more can arrive from the former primary.
    pub(crate) fn poll_promotions(&mut self) {
        if self.promotions.is_empty() {
            return;
        }
        for (handle, release) in std::mem::take(&mut self.promotions.0) {
            let Some(released) = release.get() else {
                self.promotions.add(handle, release);
                continue;
            };
            if self.connection(handle.conn).is_none() {
                // The client disconnected before the reply, so the promotion is cancelled.
                self.shared.following.resume();
            } else if let Err(why) = released {
                self.shared.following.resume();
                self.complete_reply(handle, format!("-ERR {why}\r\n").as_bytes());
                self.end_gather_stall(handle.conn);
            } else {
                // Complete the reserved reply as empty; the scatter-gather sends the real one after it.
                self.complete_reply(handle, b"");
                self.lead(handle.conn);
            }
        }
    }

    /// Makes every core accept client writes, then replies.
    pub(crate) fn lead(&mut self, id: ConnId) {
        tracing::info!("promoted to primary");
        self.set_primary(id, None);
    }

    /// Sets or clears the primary on every core, then replies.
    pub(crate) fn set_primary(&mut self, id: ConnId, origin: Option<Origin>) {
        let change = |now: &Arc<Settings>| Ok::<_, Infallible>(Arc::new(Settings { origin, ..Settings::clone(now) }));
        let Ok(settings) = self.shared.settings.change(&self.executor.settings, change);
        self.scatter(id, ShardQuery::Settings(settings), Box::new(|_, _, _, reply| reply.ok()));
    }
}
