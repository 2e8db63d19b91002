//! Applies role changes on this core, and restricts its clients while it is a replica.

use super::{READ_ONLY, ReadRestriction};
use crate::config::settings::{Origin, Settings};
use crate::exec::blocking::UnblockReason;
use crate::mesh::scatter_gather::ShardQuery;
use crate::mesh::slot_map::CoreId;
use crate::runtime::core::Core;
use crate::txn::locks::Request;
use netio::{ConnId, Kernel};
use shards::command::{COMMANDS_BY_NUMBER, Flags};
use std::borrow::Cow;
use std::convert::Infallible;
use std::sync::Arc;

impl<K: Kernel> Core<K> {
    /// Whether only the followed server may write.
    #[inline]
    pub(crate) fn is_read_only(&self) -> bool {
        let settings = &self.executor.settings;
        (settings.origin.is_some() && settings.replica_read_only) || self.member.is_following()
    }

    /// Why clients are not shown the keys that there are, if they are not.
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

    /// Why a client's request is not run because this server follows another.
    pub(crate) fn replica_error(&mut self, id: ConnId, request: &Request) -> Option<Cow<'static, str>> {
        if self.member.is_member() {
            return self.member_error(id, request);
        }
        self.executor.settings.origin.as_ref()?;
        let writes = |request: &Request| COMMANDS_BY_NUMBER[usize::from(request.command)].flags.has(Flags::WRITE);
        if self.is_read_only() && (writes(request) || self.queued_by(id, request).iter().any(writes)) {
            return Some(READ_ONLY.into());
        }
        let veil = self.read_restriction()?;
        let hides = |request: &Request| veil.hides(COMMANDS_BY_NUMBER[usize::from(request.command)]);
        (hides(request) || self.queued_by(id, request).iter().any(hides)).then(|| veil.text().into())
    }

    /// Takes whom to follow, before the settings that say so hold.
    pub(crate) fn follow(&mut self, settings: &Settings) {
        let begins = settings.origin.is_some() && self.executor.settings.origin.is_none();
        // What only the other server writes, only it removes. Where clients write too, nobody else knows of their keys.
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

    /// Lets this server lead for those who asked for it, once nothing of the followed one can come any more.
    pub(crate) fn poll_promotions(&mut self) {
        if self.promotions.is_empty() {
            return;
        }
        for (ticket, release) in std::mem::take(&mut self.promotions.0) {
            let Some(released) = release.get() else {
                self.promotions.add(ticket, release);
                continue;
            };
            if self.connection(ticket.conn).is_none() {
                // Nobody was told that it leads, and so it does not.
                self.shared.following.resume();
            } else if let Err(why) = released {
                self.shared.following.resume();
                self.complete_reply(ticket, format!("-ERR {why}\r\n").as_bytes());
                self.end_gather_stall(ticket.conn);
            } else {
                // What it is owed is settled by its first words; those of the survey stand behind them.
                self.complete_reply(ticket, b"");
                self.lead(ticket.conn);
            }
        }
    }

    /// Makes every core take writes of anybody, and answers.
    pub(crate) fn lead(&mut self, id: ConnId) {
        tracing::info!("promoted to primary");
        self.lead_by(id, None);
    }

    /// Lets every core follow this server, or none, and answers.
    pub(crate) fn lead_by(&mut self, id: ConnId, origin: Option<Origin>) {
        let change = |now: &Arc<Settings>| Ok::<_, Infallible>(Arc::new(Settings { origin, ..Settings::clone(now) }));
        let Ok(settings) = self.shared.settings.change(&self.executor.settings, change);
        self.scatter(id, ShardQuery::Settings(settings), Box::new(|_, _, _, reply| reply.ok()));
    }
}
