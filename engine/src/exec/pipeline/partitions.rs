//! In a sharded cluster, takes the requests for partitions that are not served here off the fast
//! path.

use super::{ParsedRequest, Route};
use crate::moves::Moves;
use shards::command::{COMMANDS_BY_NUMBER, Flags};
use wire::{Args, Span};

/// The general path then delays or redirects them. It checks the other routes anyway.
#[inline(never)]
pub(super) fn divert_unserved(
    requests: &mut [ParsedRequest],
    bytes: &[u8],
    spans: &[Span],
    moves: &Moves,
) {
    for request in requests
        .iter_mut()
        .filter(|request| matches!(request.route, Route::Own | Route::Hop(_)))
    {
        let flags = COMMANDS_BY_NUMBER[usize::from(request.command)].flags;
        let is_served = if request.key_index != 0
            && !request.has_more_keys
            && !flags.has(Flags::TOUCHES_ARBITRARY_KEYS)
        {
            moves.serves(request.slot)
        } else {
            moves.admits_command(
                request.command,
                Args::new(
                    &bytes[request.start..request.end],
                    &spans[request.spans.clone()],
                ),
                request.db,
            )
        };
        if !is_served {
            request.route = Route::Moved;
        }
    }
}
