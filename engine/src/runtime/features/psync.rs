//! Connects Redis-protocol replication to the event loop.

use super::moves::{admitted_requests, is_request_running};
use crate::commands::{CommandContext, REDIS_VERSION, admit_former_primary};
use crate::exec::blocking::UnblockReason;
use crate::exec::engine_commands::OnGathered;
use crate::mesh::channels::{Channel, Mesh};
use crate::mesh::message::CoreMessage;
use crate::mesh::scatter_gather::CoreQuery;
use crate::net::clients::Clients;
use crate::net::connection::Modes;
use crate::psync::primary::{
    Action, Connections, Context, Message, Queues, SharedShutdown, Socket,
};
use crate::psync::replica::state::{READ_ONLY, ReadRestriction, Requester};
use crate::psync::replica::{ReplicaControl, Server};
use crate::runtime::core::Core;
use crate::shared_state::SharedState;
use crate::txn::cut::Cut;
use base::request::Request;
use base::slot_map::CoreId;
use config::settings::{Origin, Settings};
use netio::{ConnId, Kernel, Wake};
use shards::command::{COMMANDS_BY_NUMBER, Flags};
use std::borrow::Cow;
use std::convert::Infallible;
use std::sync::Arc;

impl<K: Kernel> Core<K> {
    /// Runs a step of the primary side, and then its actions.
    #[inline(never)]
    pub(crate) fn with_psync(&mut self, step: impl FnOnce(&mut Context<'_, K, Clients>)) {
        let mut context = Context {
            state: &mut self.replication,
            id: self.id,
            placement: self.placement,
            now: self.now,
            kernel: &mut self.kernel,
            clients: &mut self.clients,
            queues: &mut self.mesh,
            shard: &mut self.executor.shard,
            effects: &mut self.executor.effects,
            wal: &mut self.executor.journal,
            metrics: &mut self.executor.metrics,
            settings: &self.executor.settings,
            catalog: &self.shared.catalog,
            link: &self.shared.following,
            redis_version: REDIS_VERSION,
            has_wal: self.wal.exists(),
            is_shard_transferred: self.transfer.is_transferred(),
            is_shard_available: self.transfer.is_available(),
            actions: Vec::new(),
        };
        step(&mut context);
        let actions = context.actions;
        self.replication.update_activity();
        self.run_psync_actions(actions);
    }

    fn run_psync_actions(&mut self, actions: Vec<Action>) {
        for action in actions {
            // A quiet iteration polls replication too, and an action may give others work.
            self.timers.end_quiet();
            match action {
                Action::Close(conn) => self.close(conn),
                Action::Cut(plan) => self.send_cut(&Cut::FullSync(plan)),
                Action::Fence => self.send_cut(&Cut::Fence),
                Action::Defer(from, message) => self.transfer.defer_psync_message(from, message),
                Action::ReportReplicas {
                    handle,
                    replicas,
                    is_enough,
                } => {
                    self.commands.set_timeout_reply(
                        handle,
                        format!(":{replicas}\r\n").into_bytes(),
                        is_enough,
                    );
                }
                Action::ReportOffset(handle, offset) => {
                    let reply = format!(":{offset}\r\n").into_bytes();
                    self.commands.set_timeout_reply(handle, reply, true);
                }
                Action::Promoted => self.finish_promotion(),
                Action::HandOver(origin) => {
                    self.change_primary(Some(origin));
                    self.with_psync(|psync| psync.refresh_cores());
                }
                Action::Revert => {
                    let release = ReplicaControl::release(&self.shared);
                    self.promotions.add(Requester::Failover, release);
                }
                Action::Refresh => self.refresh_role(),
            }
        }
    }

    /// The periodic replication tick, ten times per second.
    pub(crate) fn replica_tick(&mut self) {
        if let Some(in_sync) = self
            .replication
            .tick(self.now.monotonic, &self.executor.settings)
        {
            self.shared.publish_replicas(
                self.id,
                in_sync
                    + self
                        .shared
                        .replica_set
                        .responsive_members(&self.executor.settings),
            );
        }
        self.with_psync(|psync| psync.tick());
        for handle in self
            .replication
            .take_waits(|handle| !self.commands.is_gathering(handle))
        {
            self.with_psync(|psync| psync.cancel_wait(handle));
        }
    }

    /// Whether only the primary may write.
    #[inline]
    pub(crate) fn is_read_only(&self) -> bool {
        let settings = &self.executor.settings;
        (settings.origin.is_some() && settings.replica_read_only) || self.member.is_following()
    }

    /// The error for a request that this server rejects as a replica.
    pub(crate) fn replica_error(
        &mut self,
        id: ConnId,
        request: &Request,
    ) -> Option<Cow<'static, str>> {
        if self.member.is_member() {
            return self.member_error(id, request);
        }
        self.executor.settings.origin.as_ref()?;
        let writes = |request: &Request| {
            COMMANDS_BY_NUMBER[usize::from(request.command)]
                .flags
                .has(Flags::WRITE)
        };
        if self.is_read_only()
            && (writes(request) || self.clients.queued_by(id, request).iter().any(writes))
        {
            return Some(READ_ONLY.into());
        }
        let restriction = self.read_restriction()?;
        let hides =
            |request: &Request| restriction.hides(COMMANDS_BY_NUMBER[usize::from(request.command)]);
        (hides(request) || self.clients.queued_by(id, request).iter().any(hides))
            .then(|| restriction.text().into())
    }

    /// Applies a change of primary. Call before `settings` take effect.
    pub(crate) fn follow(&mut self, settings: &Settings) {
        let begins = settings.origin.is_some() && self.executor.settings.origin.is_none();
        // A read-only replica leaves expiry to its primary. A writable one must expire keys that
        // the primary does not know.
        self.executor
            .shard
            .keep_expired(settings.origin.is_some() && settings.replica_read_only);
        self.configure_member(settings);
        if begins {
            self.leave_all_waits(UnblockReason::Follows);
        }
        self.shared
            .publish_follows(self.id, settings.origin.is_some());
        if self.id == CoreId(0) {
            if begins {
                self.with_psync(|psync| psync.demote(!settings.replica_read_only));
            }
            self.shared.following.apply(settings, self.now.wall.0);
        }
    }

    /// Applies a change of primary that no client has broadcast, and the failover's write pause.
    fn refresh_role(&mut self) {
        let latest = self.shared.settings.get(&self.executor.settings);
        if latest.origin != self.executor.settings.origin {
            self.apply_settings(latest);
        }
        let is_failing_over = self.shared.is_failing_over();
        self.clients.set_failing_over(is_failing_over);
    }

    /// Passes promotions to the coordinator once nothing more can arrive from the former primary.
    #[inline(never)]
    pub(crate) fn finish_promotions(&mut self) {
        for (requester, release) in self.promotions.take_releasing() {
            let Some(released) = release.get() else {
                self.promotions.add(requester, release);
                continue;
            };
            match released {
                Ok(()) if !self.has_left(&requester) => {
                    self.promotions.push_released(requester);
                    self.with_psync(|psync| psync.promote());
                }
                Ok(()) => self.shared.following.resume(),
                Err(why) => {
                    self.shared.following.resume();
                    if let Some(handle) = requester.handle() {
                        self.complete_reply(handle, format!("-ERR {why}\r\n").as_bytes());
                        self.end_gather_stall(handle.conn);
                    } else {
                        tracing::error!("cannot become a primary again: {why}");
                        self.with_psync(|psync| psync.finish_revert());
                    }
                }
            }
        }
    }

    /// Whether the client has disconnected before its reply, which cancels its promotion.
    fn has_left(&self, requester: &Requester) -> bool {
        let handle = requester.handle();
        handle.is_some_and(|handle| self.clients.get(handle.conn).is_none())
    }

    fn finish_promotion(&mut self) {
        let requester = self.promotions.pop_released();
        let requester = requester.expect("the coordinator answers each promotion once");
        if self.has_left(&requester) {
            return self.shared.following.resume();
        }
        if requester.handle().is_some() {
            tracing::info!(target: "engine::psync::replica::state", "promoted to primary");
        }
        self.shared.following.skipped().reset();
        let settings = self.change_primary(None);
        let (handle, then): (_, OnGathered<K>) = match requester {
            Requester::Failover => return self.with_psync(|psync| psync.finish_revert()),
            Requester::Operator(handle) => (handle, Box::new(|_, _, _, reply| reply.ok())),
            Requester::FormerPrimary(handle, known) => (
                handle,
                Box::new(|core, conn, _, _| {
                    admit_former_primary(&mut CommandContext::new(core, conn), known);
                    // The stream takes the place of the reply that would resume the connection.
                    core.end_gather_stall(conn);
                }),
            ),
        };
        // Complete the reserved reply as empty; the scatter-gather sends the real one after it.
        self.complete_reply(handle, b"");
        self.scatter(handle.conn, CoreQuery::Settings(settings), then);
    }

    /// Sets or clears the primary in the latest settings, which the cores have yet to apply.
    fn change_primary(&mut self, origin: Option<Origin>) -> Arc<Settings> {
        let change = |now: &Arc<Settings>| {
            Ok::<_, Infallible>(Arc::new(Settings {
                origin,
                ..Settings::clone(now)
            }))
        };
        let Ok(settings) = self.shared.settings.change(&self.executor.settings, change);
        settings
    }

    /// Sets the primary on every core, then replies.
    pub(crate) fn set_primary(&mut self, id: ConnId, origin: Origin) {
        let settings = self.change_primary(Some(origin));
        self.scatter(
            id,
            CoreQuery::Settings(settings),
            Box::new(|_, _, _, reply| reply.ok()),
        );
    }

    /// Reports to the coordinator once the requests that may still write have finished.
    #[cold]
    pub(crate) fn poll_drain(&mut self) {
        let latest = self.shared.settings.get(&self.executor.settings);
        let refuses_writes =
            self.clients.is_failing_over() || self.executor.settings.origin.is_some();
        if !refuses_writes {
            // Either the message that stops writes is on its way, or the drain was cancelled.
            let is_failing_over = self.shared.is_failing_over();
            if latest.origin.is_none() && !is_failing_over {
                self.replication.cancel_drain();
            }
            return;
        }
        let admitted = || admitted_requests(&self.clients, &self.txn);
        let is_running = |handle: &_| is_request_running(&self.clients, &self.txn, handle);
        if let Some(number) = self.replication.finish_drain(admitted, is_running) {
            self.with_psync(|psync| psync.report_drained(number));
        }
    }

    /// Runs the primary's replication work, once per event-loop iteration.
    #[inline]
    pub(crate) fn replicate(&mut self) {
        if self.replication.needs_poll(&self.executor.effects) {
            self.with_psync(|psync| psync.poll());
        }
    }

    /// Whether there are fewer replicas than `min-replicas-to-write` requires.
    #[inline]
    pub(crate) fn lacks_replicas(&self) -> bool {
        self.executor.settings.replicas_min > 0
            && self.shared.replicas_following() < u64::from(self.executor.settings.replicas_min)
    }

    #[inline]
    pub(crate) fn read_restriction(&self) -> Option<ReadRestriction> {
        ReadRestriction::of(
            &self.executor.settings,
            &self.shared.following,
            self.member.is_gated(),
        )
    }
}

impl Connections for Clients {
    fn socket(&mut self, conn: ConnId) -> Option<Socket<'_>> {
        let conn = self.get_mut(conn)?;
        let queued_bytes = conn.output_bytes() - conn.output.len();
        Some(Socket {
            output: &mut conn.output,
            queued_bytes,
            is_sending: conn.sending,
            active_at: conn.active,
            progress_at: conn.progress,
        })
    }

    fn mark_dirty(&mut self, conn: ConnId) {
        Clients::mark_dirty(self, conn);
    }

    fn set_replica(&mut self, conn: ConnId) {
        if let Some(conn) = self.get_mut(conn) {
            conn.modes.set(Modes::REPLICA, true);
        }
    }

    fn set_close_after_reply(&mut self, conn: ConnId, closes: bool) {
        if let Some(conn) = self.get_mut(conn) {
            conn.modes.set(Modes::CLOSE_AFTER_REPLY, closes);
        }
    }

    fn peer_text(&self, conn: ConnId, kernel: &impl Kernel, settings: &Settings) -> String {
        self.get(conn)
            .map_or_else(String::new, |conn| conn.peer_text(kernel, settings))
    }
}

impl<W: Wake> Queues for Mesh<W> {
    fn has_capacity(&mut self, to: CoreId) -> bool {
        !self.is_congested(to)
    }

    fn send(&mut self, to: CoreId, message: Message) {
        self.send(to, Channel::REQUESTS, CoreMessage::Psync(Box::new(message)));
    }
}

impl SharedShutdown for SharedState {
    fn publish_sent(&self, core: CoreId) -> bool {
        self.report_writes_sent(core)
    }

    fn awaits_replicas(&self) -> bool {
        SharedState::awaits_replicas(self)
    }

    fn publish_forwarded(&self, offset: u64) {
        self.pass_on(offset);
    }

    fn is_forwarded(&self) -> bool {
        self.is_passed_on()
    }
}

impl Server for SharedState {
    fn control(&self) -> &ReplicaControl {
        &self.following
    }

    fn is_stopping(&self) -> bool {
        SharedState::is_stopping(self)
    }

    fn all_follow(&self) -> bool {
        SharedState::all_follow(self)
    }
}
