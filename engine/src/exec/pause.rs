//! Decides which commands wait during `CLIENT PAUSE` or a long script.

use crate::exec::pipeline::Route;
use crate::mesh::scatter_gather::CoreQuery;
use crate::net::clients::Pause;
use crate::net::connection::Modes;
use crate::runtime::core::Core;
use crate::txn::multi::is_script;
use base::request::Request;
use netio::{ConnId, Kernel};
use shards::command::properties::{Action, Attribute, properties_of};
use shards::command::{COMMANDS_BY_NUMBER, Flags};
use wire::Reply;

impl<K: Kernel> Core<K> {
    /// Whether a request must wait for the pause to end. A write pause only delays commands that
    /// may write or propagate.
    pub(crate) fn waits_for_pause(&mut self, id: ConnId, route: Route, request: &Request) -> bool {
        let Some(Pause { writes_only }) = self.clients.pause() else {
            return false;
        };
        let is_rejected = matches!(route, Route::Unresolved | Route::Moved | Route::CrossSlot);
        if is_rejected
            || self
                .connection(id)
                .is_none_or(|conn| !conn.authenticated || conn.modes.has(Modes::SOURCE))
        {
            return false;
        }
        if properties_of(request.command).action == Action::Exec {
            let queued = self.clients.queued_by(id, request);
            return !queued.is_empty()
                && (!writes_only || queued.iter().any(|queued| self.may_write(queued)));
        }
        if writes_only {
            self.may_write(request)
        } else {
            route != Route::Engine || !is_pause_exempt(request)
        }
    }

    /// Whether the command is a `PING` that must wait until the running scripts end or count as
    /// busy.
    #[inline]
    pub(super) fn waits_for_scripts(&mut self, id: ConnId, command: u16) -> bool {
        self.shared.suspended_scripts.is_held()
            && properties_of(command).action == Action::Ping
            && self
                .connection(id)
                .is_some_and(|conn| !conn.modes.has(Modes::SOURCE))
    }

    #[cold]
    pub(super) fn serve_after_scripts(&mut self, id: ConnId, request: Request) {
        let serve = |core: &mut Core<K>, id, _, reply: &mut Reply<'_>| {
            let mut out = Vec::new();
            core.serve(id, request, &mut out);
            reply.raw(&out);
        };
        self.scatter(id, CoreQuery::Ping, Box::new(serve));
    }

    /// Whether a request may modify keys or propagate to replicas.
    fn may_write(&mut self, request: &Request) -> bool {
        let flags = COMMANDS_BY_NUMBER[usize::from(request.command)].flags;
        if is_script(request) {
            !self.scripts.flags(&self.shared, self.id, request).no_writes
        } else {
            flags.has(Flags::WRITE) || flags.has(Flags::MAY_REPLICATE)
        }
    }
}

/// Whether a command is exempt from `CLIENT PAUSE ALL`.
fn is_pause_exempt(request: &Request) -> bool {
    let flags = COMMANDS_BY_NUMBER[usize::from(request.command)].flags;
    let properties = properties_of(request.command);
    properties.action != Action::Pause
        && (flags.has(Flags::ADMIN)
            || flags.has(Flags::NO_AUTH)
            || properties.has(Attribute::PauseExempt))
}
