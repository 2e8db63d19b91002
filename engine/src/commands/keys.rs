//! `KEYS` outside transactions and scripts, as a series of `SCAN` steps between which other clients
//! are served.
//!
//! The first step runs on all shards at one point in time, so a small keyspace is listed
//! atomically. For a larger one the guarantee is that of `SCAN`, without duplicates.

use super::keyspace::{SCAN_ENDED, core_of_cursor, integer_of, line_bytes};
use crate::commands::CommandContext;
use crate::mesh::scatter_gather::{CoreQuery, CoreResponse};
use crate::net::connection::{Connection, Modes};
use crate::net::shared_output::Piece;
use base::request::Request;
use base::slot_map::CoreId;
use netio::Kernel;
use shards::command::find;
use shards::{glob, number};
use wire::Reply;

/// Keys visited per step and shard.
pub(crate) const KEYS_SLICE: usize = 2048;
/// Pages are joined into pieces of about this size.
const PIECE_BYTES: usize = 256 * 1024;

/// A `KEYS` in progress.
struct Listing {
    request: Request,
    /// The cursors of the shards that have keys left.
    cursors: Vec<u64>,
    count: usize,
    /// The keys, RESP-encoded.
    pieces: Vec<Vec<u8>>,
    ns: u64,
}

impl Listing {
    fn step(&self, cursor: u64) -> Request {
        let (scan, _) = find(b"scan").expect("SCAN is a known command");
        let cursor = cursor.to_string();
        let count = KEYS_SLICE.to_string();
        let arguments = [
            b"scan",
            cursor.as_bytes(),
            b"match",
            self.request.args().get(1),
            b"count",
            count.as_bytes(),
        ];
        Request::of(
            scan,
            self.request.db,
            self.request.proto,
            arguments.into_iter(),
        )
    }

    /// Adds one shard's reply to a step.
    fn add(&mut self, page: &[u8]) {
        let array = page.strip_prefix(SCAN_ENDED).unwrap_or_else(|| {
            let bulk = &page[line_bytes(page)..];
            let (cursor, array) = bulk[line_bytes(bulk)..].split_at(integer_of(bulk) as usize);
            self.cursors.extend(number::parse_u64(cursor));
            &array[2..]
        });
        self.count += integer_of(array) as usize;
        match (self.pieces.last_mut(), &array[line_bytes(array)..]) {
            (_, []) => {}
            (Some(piece), keys) if piece.len() < PIECE_BYTES => piece.extend_from_slice(keys),
            (_, keys) => self.pieces.push(keys.to_vec()),
        }
    }
}

impl<K: Kernel> CommandContext<'_, K> {
    /// A pattern without wildcards needs only one lookup.
    pub(super) fn may_list_in_slices(&mut self, request: &Request) -> bool {
        self.is_on_core_port() || glob::literal(request.args().get(1)).is_none()
    }

    fn is_on_core_port(&mut self) -> bool {
        self.connection()
            .is_some_and(|conn| conn.modes.has(Modes::CLUSTER_PORT))
    }

    /// Starts the listing. A cluster client treats each core as a node, and asks them all itself.
    pub(super) fn list_keys(&mut self, request: Request) {
        let cores: Vec<CoreId> = if self.is_on_core_port() {
            vec![self.core_id()]
        } else {
            self.slot_map().cores().collect()
        };
        self.continue_listing(
            &cores,
            0,
            Listing {
                request,
                cursors: Vec::new(),
                count: 0,
                pieces: Vec::new(),
                ns: 0,
            },
        );
    }

    fn continue_listing(&mut self, cores: &[CoreId], cursor: u64, mut listing: Listing) {
        let query = CoreQuery::Run(listing.step(cursor), self.now_ms());
        let then = move |ctx: &mut CommandContext<'_, K>,
                         responses: Vec<CoreResponse>,
                         reply: &mut Reply<'_>| {
            for response in responses {
                let CoreResponse::Part { bytes, ns, .. } = response else {
                    unreachable!("the query returns a reply")
                };
                if bytes.starts_with(b"-") {
                    return reply.raw(&bytes);
                }
                listing.ns += ns;
                listing.add(&bytes);
            }
            match listing.cursors.pop() {
                Some(cursor) => {
                    ctx.continue_listing(&[core_of_cursor(ctx.slot_map(), cursor)], cursor, listing)
                }
                None => ctx.finish_listing(listing, reply),
            }
        };
        self.scatter_to(cores, query, Box::new(then));
    }

    fn finish_listing(
        &mut self,
        Listing {
            request,
            count,
            mut pieces,
            ns,
            ..
        }: Listing,
        reply: &mut Reply<'_>,
    ) {
        self.report_gathered(&request, ns, false);
        let last = pieces.pop().unwrap_or_default();
        let is_next = |conn: &&mut Connection| {
            conn.pending.len() == 1 && conn.is_next_reply(conn.sequence_front)
        };
        if let Some(conn) = self
            .connection()
            .filter(|conn| !pieces.is_empty() && is_next(conn) && conn.may_send_shared())
        {
            let mut header = Vec::new();
            Reply::new(&mut header, request.proto).array(count);
            conn.send_shared(&mut header, pieces.into_iter().map(Piece::Owned));
        } else {
            reply.array(count);
            pieces.iter().for_each(|piece| reply.raw(piece));
        }
        reply.raw(&last);
    }
}
