//! The connections of this core that wait, wherever their keys are, and the attempts for those whose keys are on several cores.

use super::{Client, UnblockReason, WaitRegistration, WaitStep, awaited, is_nothing, moment_after};
use crate::mesh::channels::Channel;
use crate::mesh::message::{MeshMessage, ReplyHandle};
use crate::mesh::scatter_gather::{ShardQuery, ShardResponse};
use crate::mesh::slot_map::CoreId;
use crate::net::connection::{Modes, Stalls};
use crate::runtime::core::Core;
use crate::txn::locks::Request;
use netio::{ConnId, Kernel, MonotonicNs};
use shards::Slot;
use shards::command::{COMMANDS_BY_NUMBER, keys_of, streams};
use shards::wire::Reply;

/// One connection that waits.
pub(crate) struct BlockedClient {
    ticket: ReplyHandle,
    place: WaitLocation,
}

enum WaitLocation {
    /// All of its keys are there, and all that is to be decided.
    Core(CoreId),
    /// Its keys are on several cores, and this one conducts it.
    Here(Box<Search>),
}

struct Search {
    request: Request,
    /// Who knows that it waits.
    cores: Vec<CoreId>,
    until: Option<MonotonicNs>,
    /// An attempt is under way.
    is_trying: bool,
    /// Who has offered it a chance and was not told what became of it.
    offers: Vec<CoreId>,
    /// It has found nothing at least once.
    has_looked: bool,
    /// One came during the attempt, which may not have seen the key.
    tries_again: bool,
    /// It is over with the attempt, if that finds nothing.
    ending: Option<UnblockReason>,
}

/// What became of the wish to end a wait.
pub(crate) enum Ended {
    /// It is over, or there was none.
    Decided(bool),
    /// That core decides.
    AskedOf(CoreId, ReplyHandle),
}

impl<K: Kernel> Core<K> {
    /// Begins a request that may wait: its keys are on core `to`, or on several.
    pub(crate) fn begin_wait(&mut self, id: ConnId, to: Option<CoreId>, request: Request, hash: u32, slot: Slot) {
        if to.is_none() && streams::floats(request.args()) {
            return self.pin_and_wait(id, request);
        }
        let Some(conn) = self.connection(id) else { return };
        let ticket = ReplyHandle { conn: id, sequence: conn.reserve_reply() };
        self.clients.stall(id, Stalls::WAIT);
        if to != Some(self.id) {
            self.shared.waiting_sockets.put(self.id, id, self.kernel.descriptor(id));
        }
        match to {
            None => self.begin_search(ticket, request),
            Some(to) => {
                self.blocked.vigils.insert(id, BlockedClient { ticket, place: WaitLocation::Core(to) });
                if to == self.id { self.take_wait(ticket, request, hash, slot) } else { self.send_request(ticket, to, request, hash, slot) }
            }
        }
        if self.is_draining() || self.connection(id).is_some_and(|conn| conn.ended) {
            self.leave_wait(id, UnblockReason::Gone);
        }
    }

    /// Finds out from all cores what a request means that asks for what comes from now on, and then begins it.
    fn pin_and_wait(&mut self, id: ConnId, request: Request) {
        let question = ShardQuery::Pin(request.clone());
        let then = move |core: &mut Core<K>, id: ConnId, findings: Vec<ShardResponse>, _: &mut Reply<'_>| {
            let args = request.args();
            let keys: Vec<usize> = keys_of(COMMANDS_BY_NUMBER[usize::from(request.command)], args).collect();
            let mut words: Vec<Vec<u8>> = args.iter_from(0).map(<[u8]>::to_vec).collect();
            for finding in findings {
                let ShardResponse::Pinned(owner, said) = finding else { unreachable!("the question is for identifiers") };
                for index in keys.iter().filter(|index| core.placement.core_of(Slot::of(args.get(**index))) == owner) {
                    words[index + keys.len()].clone_from(&said[index + keys.len()]);
                }
            }
            let pinned = Request::of(request.command, request.db, request.proto, words.iter().map(|word| &word[..]));
            core.unstall(id, Stalls::JOINT);
            core.begin_wait(id, None, Request { no_touch: request.no_touch, ..pinned }, 0, Slot(0));
        };
        self.scatter(id, question, Box::new(then));
    }

    fn begin_search(&mut self, ticket: ReplyHandle, request: Request) {
        let command = COMMANDS_BY_NUMBER[usize::from(request.command)];
        let patience = command.patience.expect("only such commands may wait");
        let is_restless = streams::claims(request.args());
        let mut joining: Vec<(CoreId, WaitRegistration)> = Vec::new();
        for key in awaited(command, request.args()) {
            let core = self.placement.core_of(Slot::of(key));
            let place = joining.iter().position(|(known, _)| *known == core).unwrap_or_else(|| {
                joining.push((core, WaitRegistration { ticket, db: request.db, keys: Vec::new(), patience, is_restless }));
                joining.len() - 1
            });
            joining[place].1.keys.push(key.into());
        }
        // A request that will be refused waits for nothing.
        let until = moment_after(self.now.monotonic, patience.ms(request.args()).unwrap_or(0));
        if let Some(until) = until {
            self.blocked.due.insert((until, ticket.conn));
        }
        let search = Search {
            request: request.clone(),
            cores: joining.iter().map(|(core, _)| *core).collect(),
            until,
            is_trying: true,
            has_looked: false,
            offers: Vec::new(),
            tries_again: false,
            ending: None,
        };
        self.blocked.vigils.insert(ticket.conn, BlockedClient { ticket, place: WaitLocation::Here(Box::new(search)) });
        for (core, joining) in joining {
            self.send_message(core, Channel::Ask, MeshMessage::Wait(WaitStep::Join(Box::new(joining))));
        }
        self.begin_cross_shard_for(ticket, request);
    }

    /// Whether a client waits already for what another attempt is made for.
    pub(crate) fn has_looked(&self, ticket: ReplyHandle) -> bool {
        let vigil = self.blocked.vigils.get(&ticket.conn).filter(|vigil| vigil.ticket == ticket);
        matches!(vigil, Some(BlockedClient { place: WaitLocation::Here(search), .. }) if search.has_looked)
    }

    /// Whether the wait that an attempt is made for is over whatever it finds. The first attempt has all the time it needs.
    pub(crate) fn is_over(&mut self, ticket: ReplyHandle) -> bool {
        let Some(search) = self.search(ticket) else { return false };
        search.ending.is_some_and(|ending| search.has_looked || !matches!(ending, UnblockReason::Timeout))
    }

    fn search(&mut self, ticket: ReplyHandle) -> Option<&mut Search> {
        match self.blocked.vigils.get_mut(&ticket.conn).filter(|vigil| vigil.ticket == ticket)?.place {
            WaitLocation::Here(ref mut search) => Some(search),
            WaitLocation::Core(_) => None,
        }
    }

    /// A key that one of this core's connections waits for has changed at another core, which waits for the outcome.
    pub(super) fn take_offer(&mut self, from: CoreId, ticket: ReplyHandle) {
        // If it waits no longer, that core has been told.
        let Some(search) = self.search(ticket) else { return };
        search.offers.push(from);
        if search.is_trying {
            search.tries_again = true;
        } else if self.shared.waiting_sockets.has_left(Client { home: self.id, ticket }) {
            self.leave_wait(ticket.conn, UnblockReason::Gone);
        } else if let Some(search) = self.search(ticket) {
            search.is_trying = true;
            let request = search.request.clone();
            self.begin_cross_shard_for(ticket, request);
        }
    }

    /// Whether a command on several cores found nothing and its client waits on.
    pub(crate) fn goes_on_waiting(&mut self, ticket: ReplyHandle, reply: &[u8]) -> bool {
        if !is_nothing(reply) {
            return false;
        }
        let is_closing = self.connection(ticket.conn).is_some_and(|conn| conn.modes.has(Modes::CLOSE_AFTER_REPLY));
        let Some(search) = self.search(ticket) else { return false };
        (search.is_trying, search.has_looked) = (false, true);
        if is_closing {
            search.ending = Some(UnblockReason::Gone);
        }
        if let Some(ending) = search.ending {
            let reply = ending.reply(search.request.proto);
            self.complete_reply(ticket, &reply);
        } else if std::mem::take(&mut search.tries_again) {
            search.is_trying = true;
            let request = search.request.clone();
            self.begin_cross_shard_for(ticket, request);
        } else {
            for core in std::mem::take(&mut search.offers) {
                self.send_message(core, Channel::Ask, MeshMessage::Wait(WaitStep::Pass(ticket)));
            }
        }
        true
    }

    /// A connection got the reply that it waited for, if it is this one.
    pub(crate) fn end_blocked(&mut self, ticket: ReplyHandle) {
        if self.blocked.vigils.get(&ticket.conn).is_some_and(|vigil| vigil.ticket == ticket) {
            self.forget_blocked(ticket.conn, false);
            self.unstall(ticket.conn, Stalls::WAIT);
        }
    }

    /// A connection does not wait any more, or is gone: whoever knows that it waits is told.
    pub(crate) fn forget_blocked(&mut self, id: ConnId, is_gone: bool) {
        let Some(vigil) = self.blocked.vigils.remove(&id) else { return };
        if !matches!(vigil.place, WaitLocation::Core(core) if core == self.id) {
            self.shared.waiting_sockets.take_away(self.id, id);
        }
        let cores = match vigil.place {
            WaitLocation::Core(core) if is_gone => vec![core],
            WaitLocation::Core(_) => Vec::new(),
            WaitLocation::Here(search) => {
                if let Some(until) = search.until {
                    self.blocked.due.remove(&(until, id));
                }
                search.cores
            }
        };
        for core in cores {
            self.send_message(core, Channel::Ask, MeshMessage::Wait(WaitStep::Leave(vigil.ticket, UnblockReason::Gone)));
        }
    }

    /// Ends a connection's wait, if it waits and nothing was found for it yet.
    pub(crate) fn leave_wait(&mut self, id: ConnId, ending: UnblockReason) {
        if matches!(ending, UnblockReason::Gone)
            && self.blocked.vigils.contains_key(&id)
            && let Some(conn) = self.connection(id)
        {
            // It is not answered, and so must not hear of anything else.
            conn.modes.set(Modes::CLOSE_AFTER_REPLY, true);
        }
        if let Ended::AskedOf(core, ticket) = self.end_early(id, ending) {
            self.send_message(core, Channel::Ask, MeshMessage::Wait(WaitStep::Leave(ticket, ending)));
        }
    }

    /// The same, for those who must know what became of it.
    pub(crate) fn end_early(&mut self, id: ConnId, ending: UnblockReason) -> Ended {
        let Some(vigil) = self.blocked.vigils.get_mut(&id) else { return Ended::Decided(false) };
        let ticket = vigil.ticket;
        match &mut vigil.place {
            WaitLocation::Core(core) => Ended::AskedOf(*core, ticket),
            WaitLocation::Here(search) if search.is_trying => {
                search.ending = Some(ending);
                Ended::Decided(true)
            }
            WaitLocation::Here(search) => {
                let reply = ending.reply(search.request.proto);
                self.executor.metrics.count_failure(search.request.command, &reply);
                self.complete_reply(ticket, &reply);
                Ended::Decided(true)
            }
        }
    }

    /// Ends those waits that this core conducts and that have lasted long enough.
    pub(super) fn end_overdue_searches(&mut self) {
        while let Some((until, id)) = self.blocked.due.first().copied().filter(|(until, _)| *until <= self.now.monotonic) {
            self.blocked.due.remove(&(until, id));
            self.end_early(id, UnblockReason::Timeout);
        }
    }

    /// No connection of this core waits any more, as far as that can be said here.
    pub(crate) fn leave_all_waits(&mut self, ending: UnblockReason) {
        let mut waiting: Vec<ConnId> = self.blocked.vigils.keys().copied().collect();
        waiting.sort_unstable();
        waiting.into_iter().for_each(|id| self.leave_wait(id, ending));
    }
}
