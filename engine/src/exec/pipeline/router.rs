//! Routes requests by command and key.

use super::{ParsedRequest, Route};
use crate::commands::KEYS_SLICE;
use crate::exec::blocking::may_wait;
use base::slot_map::{CoreId, SlotMap};
use shards::command::fused::Fused;
use shards::command::properties::{Action, KeyspaceAction};
use shards::command::{
    COMMANDS, COMMANDS_BY_NUMBER, Command, Flags, Handler, Keys, Resolved, Spread, keys_of,
    resolve, sort,
};
use shards::shard::HashedKey;
use shards::stores::ServiceCommand;
use shards::{Key, Shard, Slot};
use wire::{Args, Span};

/// Routing state for one connection's pipeline.
pub(super) struct Router<'a> {
    placement: SlotMap,
    me: CoreId,
    /// The connection came through this core's own port.
    moved: bool,
    /// The last command resolved without a subcommand. Pipelines often repeat commands.
    last: Option<(&'a [u8], usize, u16)>,
    /// The last key. Pipelines often repeat keys.
    last_key: Option<Key<'a>>,
    /// The last two requests had the same key.
    repeats_key: bool,
    /// The last request's prefix, if it determines the route.
    route_prefix: Option<RoutePrefix<'a>>,
}

/// A request's prefix through its only key. When a pipeline repeats it, one comparison replaces
/// parsing, hashing and routing.
#[derive(Clone, Copy)]
pub(super) struct RoutePrefix<'a> {
    pub(super) bytes: &'a [u8],
    /// The number of arguments after the key.
    pub(super) args_behind: usize,
    /// The command's [`element`](Command::element).
    pub(super) element: usize,
    /// The command has the `FAST` flag.
    pub(super) is_fast: bool,
}

impl RoutePrefix<'_> {
    /// Arguments in the prefix: the command name and the key.
    pub(super) const ARGS: usize = 2;
}

impl<'a> Router<'a> {
    /// A router for core `me`. `moved` is set for connections to its per-core port.
    pub(super) fn new(placement: SlotMap, me: CoreId, moved: bool) -> Router<'a> {
        Router {
            placement,
            me,
            moved,
            last: None,
            last_key: None,
            repeats_key: false,
            route_prefix: None,
        }
    }

    /// The prefix with which the next request can reuse the last route.
    #[inline]
    pub(super) fn route_prefix(&self) -> Option<RoutePrefix<'a>> {
        self.route_prefix
    }

    /// Call before requests are parsed without this router.
    #[inline]
    pub(super) fn forget_last(&mut self) {
        self.route_prefix = None;
    }

    /// Whether the last two requests had the same key. Only valid after a request with a key.
    #[inline]
    pub(super) fn repeats_key(&self) -> bool {
        self.repeats_key
    }

    /// Caches the prefix of a routed request whose key was repeated, and is likely to be again.
    #[inline(never)]
    fn cache_route_prefix(
        &mut self,
        request: &'a [u8],
        spans: &[Span],
        command: &Command,
        route: Route,
    ) {
        let is_routed_by_key = matches!(
            command.keys,
            Keys::Range {
                first: 1,
                last: 1,
                ..
            }
        ) && !command.flags.has(Flags::BLOCKING)
            && !command.flags.has(Flags::TOUCHES_ARBITRARY_KEYS)
            && matches!(route, Route::Own | Route::Hop(_));
        self.route_prefix = is_routed_by_key.then(|| {
            // Include the CRLF after the key.
            let end = (spans[1].start + spans[1].len) as usize + 2;
            RoutePrefix {
                bytes: &request[..end],
                args_behind: spans.len() - RoutePrefix::ARGS,
                element: usize::from(command.element),
                is_fast: command.flags.has(Flags::FAST),
            }
        });
    }

    /// On a per-core port, applies `MOVED` and `CROSSSLOT` to engine commands such as `SSUBSCRIBE`.
    #[cold]
    fn route_by_slot<'k>(
        &self,
        mut names: impl Iterator<Item = &'k [u8]>,
        parsed_request: &mut ParsedRequest,
    ) {
        let Some(first) = names.next() else { return };
        parsed_request.slot = Slot::of(first);
        if names.any(|name| Slot::of(name) != parsed_request.slot) {
            parsed_request.route = Route::CrossSlot;
        } else if self.placement.core_of(parsed_request.slot) != self.me {
            parsed_request.route = Route::Moved;
        }
    }

    #[inline]
    fn resolve(&mut self, name: &'a [u8], args: Args<'_>) -> Option<u16> {
        if let Some((last, args_len, number)) = self.last
            && args.len() == args_len
            && name == last
        {
            return Some(number);
        }
        let Resolved::Command(number) = resolve(args) else {
            return None;
        };
        if COMMANDS
            .get(usize::from(number))
            .is_some_and(|command| command.subcommands.is_empty())
        {
            self.last = Some((name, args.len(), number));
        }
        Some(number)
    }

    /// Hashes a key or reuses the last hash. Also returns whether it was reused.
    #[inline(always)]
    fn hash(&mut self, bytes: &'a [u8], shard: &Shard) -> (Key<'a>, bool) {
        // Keys that differ mostly do so at their end.
        if let Some(last) = self.last_key
            && last.bytes.last() == bytes.last()
            && last.bytes == bytes
        {
            return (last, true);
        }
        let key = shard.key(bytes);
        self.last_key = Some(key);
        (key, false)
    }

    /// The route of a request that cannot block, and has keys in one slot.
    #[inline(always)]
    pub(super) fn route_of(&self, slot: Slot) -> Route {
        match self.placement.core_of(slot) {
            owner if owner == self.me => Route::Own,
            _ if self.moved => Route::Moved,
            owner => Route::Hop(owner),
        }
    }

    /// The same for any keys.
    pub(super) fn route_of_all(&self, keys: &[HashedKey]) -> Route {
        let owner = self.placement.core_of(keys[0].slot);
        if self.moved && keys.iter().any(|key| key.slot != keys[0].slot) {
            Route::CrossSlot
        } else if self.placement.core_count() > 1
            && keys
                .iter()
                .any(|key| self.placement.core_of(key.slot) != owner)
        {
            Route::CrossShard
        } else {
            self.route_of(keys[0].slot)
        }
    }

    /// Resolves the command and sets the request's route.
    #[inline]
    pub(super) fn route(
        &mut self,
        request: &'a [u8],
        spans: &[Span],
        shard: &Shard,
        parsed_request: &mut ParsedRequest,
    ) {
        self.route_prefix = None;
        let args = Args::new(request, spans);
        let argument =
            |index: usize| &request[spans[index].start as usize..][..spans[index].len as usize];
        let Some(number) = self.resolve(argument(0), args) else {
            return;
        };
        parsed_request.command = number;
        // The fused parser leaves some of its requests to the general one, such as those with a
        // large value.
        parsed_request.fused = Fused::numbered(number).filter(|fused| fused.key_step == 0);
        let command = COMMANDS_BY_NUMBER[usize::from(number)];
        if !matches!(command.handler, Handler::Shard(_)) {
            parsed_request.route = Route::Engine;
            if self.moved {
                self.route_by_slot(
                    keys_of(command, args).map(|index| args.get(index)),
                    parsed_request,
                );
            }
            return;
        }
        if command.spread == Spread::Everywhere {
            parsed_request.route =
                match (self.placement.core_count(), command.flags.has(Flags::WRITE)) {
                    // On one core too, because that runs a long listing in slices.
                    _ if command.properties.action == Action::Keyspace(KeyspaceAction::List)
                        && shard.len(parsed_request.db) > KEYS_SLICE =>
                    {
                        Route::Everywhere
                    }
                    (1, _) => Route::Own,
                    // Must be atomic, and must not interleave with another cross-shard operation.
                    (_, true) => Route::CrossShard,
                    // A cluster client treats each core as a node and queries them all itself.
                    (_, false) if self.moved => Route::Own,
                    (_, false) => Route::Everywhere,
                };
            return;
        }
        let mut keys = keys_of(command, args);
        let Some(first) = keys.next() else {
            return self.route_keyless(command, args, shard, parsed_request);
        };
        let (key, is_repeated) = self.hash(argument(first), shard);
        parsed_request.hash = key.hash;
        parsed_request.slot = key.slot;
        parsed_request.key_index = first as u8;
        parsed_request.has_more_keys = keys.clone().next().is_some();
        self.repeats_key = is_repeated;
        if self.placement.core_count() == 1 && !self.moved {
            parsed_request.route = self.waiting(Route::Own, command, args);
            if is_repeated {
                self.cache_route_prefix(request, spans, command, parsed_request.route);
            }
            return;
        }
        let owner = self.placement.core_of(key.slot);
        let mut same_core = true;
        let mut same_slot = true;
        let mut last = first;
        for index in keys {
            last = index;
            let slot = Slot::of(args.get(index));
            same_slot &= slot == key.slot;
            same_core &= self.placement.core_of(slot) == owner;
        }
        let step = if let Keys::Range { step, .. } = command.keys {
            step as usize
        } else {
            1
        };
        parsed_request.route = match (self.moved, same_slot, same_core, owner == self.me) {
            (true, false, _, _) => Route::CrossSlot,
            (true, true, _, false) => Route::Moved,
            (_, _, true, true) => Route::Own,
            (_, _, true, false) => Route::Hop(owner),
            // A key without its value (`MSET a 1 b`) is refused by the command itself, before it
            // looks at any key.
            (_, _, false, _) if last + step > args.len() => Route::Own,
            (_, _, false, _) => Route::CrossShard,
        };
        let may_read_undeclared_keys = self.placement.core_count() > 1
            && command.flags.has(Flags::TOUCHES_ARBITRARY_KEYS)
            && sort::names_by_pattern(args);
        if may_read_undeclared_keys && matches!(parsed_request.route, Route::Own | Route::Hop(_)) {
            // The keys it reads, and so their cores, are not known yet.
            parsed_request.route = Route::CrossShard;
        }
        parsed_request.route = self.waiting(parsed_request.route, command, args);
        if is_repeated {
            self.cache_route_prefix(request, spans, command, parsed_request.route);
        }
    }

    /// A service command goes to its store's core, from any port. Other shard commands without a
    /// key run here.
    #[inline(never)]
    fn route_keyless(
        &self,
        command: &Command,
        args: Args<'_>,
        shard: &Shard,
        parsed_request: &mut ParsedRequest,
    ) {
        parsed_request.route = Route::Own;
        if let Some(service) = ServiceCommand::of(command) {
            let Some(slot) = shard.layouts().slot(service, args, parsed_request.db) else {
                return parsed_request.route = Route::Engine;
            };
            parsed_request.slot = slot;
            let owner = self.placement.core_of(parsed_request.slot);
            parsed_request.route = self.waiting(
                if owner == self.me {
                    Route::Own
                } else {
                    Route::Hop(owner)
                },
                command,
                args,
            );
        }
    }

    /// Converts `route` to [`Route::Wait`] if the request can block.
    #[inline]
    fn waiting(&self, route: Route, command: &Command, args: Args<'_>) -> Route {
        match route {
            _ if !may_wait(command, args) => route,
            Route::Own => Route::Wait(Some(self.me)),
            Route::Hop(to) => Route::Wait(Some(to)),
            Route::CrossShard => Route::Wait(None),
            _ => route,
        }
    }
}
