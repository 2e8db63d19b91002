//! Parses and routes a connection's input.

use super::router::{RoutePrefix, Router};
use super::{ParsedRequest, Requests, Route, Run, Source, partitions};
use crate::net::connection::{Connection, Modes, Stalls};
use crate::net::read_buffer::ReadBuffer;
use crate::runtime::core::Core;
use netio::Kernel;
use shards::command::COMMANDS_BY_NUMBER;
use shards::command::fused::{BufferOffer, Fused, SHARED_BYTES_MIN};
use shards::{Db, Shard};
use std::cell::Cell;
use wire::{Args, Limits, Malformed, Parsed, Partial, parse, parse_rest};

/// Maximum requests in a timing batch.
const TIMING_BATCH_MAX: usize = 8;

/// What [`Requests::parse_any`] works with.
struct GeneralParser<'a, 'p> {
    bytes: &'a [u8],
    limits: Limits,
    router: &'p mut Router<'a>,
    db: Db,
    /// The state of a request that began in earlier input, and afterwards that of an incomplete
    /// one.
    partial: &'p mut Option<Box<Partial>>,
    /// The number of requests in the batch at which to stop.
    requests_end: usize,
    may_fuse: bool,
}

impl Requests {
    #[inline]
    pub(super) fn parse_run<K: Kernel>(&mut self, core: &mut Core<K>, run: &mut Run) {
        run.requests = self.requests.len()..self.requests.len();
        let now = core.now.monotonic;
        let Core {
            clients,
            kernel,
            executor,
            placement,
            id,
            moves,
            batch,
            timers,
            ..
        } = core;
        let Some(conn) = clients.get_mut(run.conn) else {
            return;
        };
        let limits = |conn: &Connection| {
            let limits = if conn.is_known() {
                Limits::OPEN
            } else {
                Limits::UNAUTHENTICATED
            };
            let bulk_bytes_max = if conn.modes.has(Modes::SOURCE) {
                usize::MAX
            } else {
                executor.settings.bulk_bytes_max
            };
            Limits {
                bulk_bytes_max: limits.bulk_bytes_max.min(bulk_bytes_max),
                ..limits
            }
        };
        let mut partial = conn.partial.take();
        // Parse one request at a time until authenticated, because `AUTH` changes the limits for
        // the next.
        let mut requests_max = if conn.is_known() {
            batch.tenants.requests_max(conn.db)
        } else {
            1
        };
        let is_metered = executor.quotas.are_metered() && conn.is_tenant();
        if is_metered {
            requests_max = requests_max.min(executor.quotas.allowance(conn.db, now));
            if requests_max == 0 {
                run.partial = partial;
                conn.stalls.set(Stalls::RATE, true);
                timers.end_quiet();
                return executor.quotas.wait(conn.db, conn.id);
            }
        }
        let mut bytes = run.source.bytes(kernel);
        let is_memcached = conn.memcached.is_some();
        if bytes.first() != Some(&b'*') && !is_memcached {
            run.convert_inline_requests(
                conn,
                kernel,
                partial.is_some(),
                &limits(conn),
                requests_max,
            );
            bytes = run.source.bytes(kernel);
        }
        let mut router = Router::new(*placement, *id, conn.modes.has(Modes::CLUSTER_PORT));
        let requests_end = run.requests.start + requests_max;
        let mut at = 0;
        let may_fuse = conn.is_known();
        if is_memcached {
            let shard = &executor.shard;
            (at, run.incomplete) = self.parse_memcached(bytes, requests_end, conn, &router, shard);
            // That has the connection's input managed as that of a large request.
            partial = run.incomplete.then(|| partial.unwrap_or_default());
        } else if may_fuse && partial.is_none() {
            at = self.parse_fused(bytes, at, requests_end, conn.db, &router, &executor.shard);
        }
        if at < bytes.len() && self.requests.len() < requests_end && !is_memcached {
            let mut parser = GeneralParser {
                bytes,
                limits: limits(conn),
                router: &mut router,
                db: conn.db,
                partial: &mut partial,
                requests_end,
                may_fuse,
            };
            (at, run.incomplete, run.malformed) = self.parse_any(at, &mut parser, &executor.shard);
        }
        run.requests.end = self.requests.len();
        if moves.is_restricted() {
            partitions::divert_unserved(
                &mut self.requests[run.requests.clone()],
                bytes,
                &self.spans,
                moves,
            );
        }
        run.whole_bytes = at;
        run.is_whole = at == bytes.len();
        if partial.is_some() {
            run.partial = partial;
        }
        if at >= SHARED_BYTES_MIN && !run.incomplete {
            self.separate_large_request(run, conn);
        }
        if is_metered {
            executor
                .quotas
                .spend(conn.db, run.requests.len(), requests_max, now);
        }
    }

    /// Parses requests from `at` on. Returns where it stopped, whether an incomplete request
    /// follows, and any protocol error.
    #[inline(never)]
    fn parse_any(
        &mut self,
        mut at: usize,
        parser: &mut GeneralParser<'_, '_>,
        shard: &Shard,
    ) -> (usize, bool, Option<Malformed>) {
        let GeneralParser {
            bytes,
            ref limits,
            ref mut router,
            db,
            ref mut partial,
            requests_end,
            may_fuse,
        } = *parser;
        while at < bytes.len() && self.requests.len() < requests_end {
            if let Some(route_prefix) = router.route_prefix()
                && let Some(length) =
                    self.parse_with_prefix(&bytes[at..], at, &route_prefix, limits, shard)
            {
                at += length;
                continue;
            }
            let spans_from = self.spans.len();
            let parsed = match partial {
                Some(begun) => {
                    let parsed = begun.advance(bytes, limits);
                    if matches!(parsed, Parsed::Request { .. }) {
                        self.spans.extend_from_slice(&begun.spans);
                    }
                    parsed
                }
                None => parse(&bytes[at..], limits, &mut self.spans),
            };
            match parsed {
                Parsed::Request { bytes: length } => {
                    **partial = None;
                    let is_fused =
                        self.add(&bytes[at..at + length], (at, spans_from), db, router, shard);
                    at += length;
                    let stores_value = || {
                        self.requests
                            .last()
                            .and_then(|last| last.fused)
                            .is_some_and(|fused| fused.value_index != 0)
                    };
                    if length >= SHARED_BYTES_MIN && stores_value() {
                        break;
                    }
                    // A pipeline of other commands does not try the fused parser for each.
                    if is_fused
                        && may_fuse
                        && at < bytes.len()
                        && self.requests.len() < requests_end
                    {
                        router.forget_last();
                        at = self.parse_fused(bytes, at, requests_end, db, router, shard);
                    }
                }
                Parsed::Nothing { bytes: length } => {
                    **partial = None;
                    at += length;
                }
                Parsed::Inline { .. } => break,
                Parsed::Incomplete => {
                    if partial.is_none() && bytes[at] == b'*' {
                        // Save the parser state, so that a long request is not parsed repeatedly.
                        let _ = partial.insert(Box::default()).advance(&bytes[at..], limits);
                    }
                    return (at, true, None);
                }
                Parsed::Malformed(reason) => return (at, false, Some(reason)),
            }
        }
        (at, false, None)
    }

    /// Routes the request of these bytes, whose spans were just added. It starts at `at` in its
    /// run. Returns whether its command is fused.
    #[inline(always)]
    fn add<'a>(
        &mut self,
        request: &'a [u8],
        (at, spans_from): (usize, usize),
        db: Db,
        router: &mut Router<'a>,
        shard: &Shard,
    ) -> bool {
        let index = self.requests.len() as u32;
        // Filled in place: moving it afterwards would stall on reading back the pending stores.
        self.requests.push(ParsedRequest {
            index,
            first_key: self.ahead.keys.len() as u32,
            ..ParsedRequest::unresolved(at..at + request.len(), spans_from..self.spans.len(), db)
        });
        let parsed_request = self.requests.last_mut().expect("just pushed");
        let spans = &self.spans[spans_from..];
        router.route(request, spans, shard, parsed_request);
        if parsed_request.route == Route::Own && parsed_request.key_index != 0 {
            let key = parsed_request.sought_key();
            if !router.repeats_key() {
                self.ahead.keys.push(key);
            }
            let element =
                usize::from(COMMANDS_BY_NUMBER[usize::from(parsed_request.command)].element);
            if element != 0 {
                self.ahead.seek_element(
                    index,
                    key,
                    shard.hash_element(Args::new(request, spans).get(element)),
                );
            }
        }
        Fused::numbered(parsed_request.command).is_some()
    }

    /// If the run's only request stores a large value, prepares its buffer to become the record.
    /// Later input returns to the connection.
    #[cold]
    fn separate_large_request(&mut self, run: &mut Run, conn: &mut Connection) {
        let ([request], Source::Input(input)) =
            (&mut self.requests[run.requests.clone()], &mut run.source)
        else {
            return;
        };
        let spans = &mut self.spans[request.spans.clone()];
        let value_index = request
            .fused
            .map_or(0, |fused| usize::from(fused.value_index));
        if request.start != 0
            || value_index == 0
            || (spans[value_index].len as usize) < SHARED_BYTES_MIN
        {
            return;
        }
        let Some((buffer, mut rest)) = input.split_request(request.end) else {
            return;
        };
        rest.extend(conn.input.as_slice());
        rest.came_ns = run.came_ns;
        conn.input = ReadBuffer::default();
        if !rest.is_empty() {
            conn.input = rest;
        }
        let (bytes, offer) = BufferOffer::prepare(buffer, spans, value_index);
        request.end = bytes.len();
        run.whole_bytes = bytes.len();
        run.is_whole = true;
        run.source = Source::Large(Box::new((bytes, Cell::new(offer))));
    }

    /// Parses a request with the same command and key as the previous one, reusing its route.
    /// Returns its length, or `None` if the prefix differs or the request is incomplete.
    #[inline]
    fn parse_with_prefix(
        &mut self,
        bytes: &[u8],
        at: usize,
        route_prefix: &RoutePrefix<'_>,
        limits: &Limits,
        shard: &Shard,
    ) -> Option<usize> {
        if !bytes.starts_with(route_prefix.bytes) {
            return None;
        }
        let last = self.requests.last().expect("its beginning was noted");
        let spans_from = self.spans.len();
        let known = last.spans.start;
        let parsed_request = ParsedRequest {
            start: at,
            spans: spans_from..spans_from,
            index: self.requests.len() as u32,
            continues_timing_batch: false,
            ..*last
        };
        for index in known..known + RoutePrefix::ARGS {
            self.spans.push(self.spans[index]);
        }
        let Parsed::Request { bytes: length } = parse_rest(
            bytes,
            route_prefix.bytes.len(),
            route_prefix.args_behind,
            limits,
            &mut self.spans,
        ) else {
            self.spans.truncate(spans_from);
            return None;
        };
        let spans = spans_from..self.spans.len();
        if route_prefix.element != 0 && parsed_request.route == Route::Own {
            let element = Args::new(bytes, &self.spans[spans.clone()]).get(route_prefix.element);
            self.ahead.seek_element(
                parsed_request.index,
                parsed_request.sought_key(),
                shard.hash_element(element),
            );
        }
        let place = self.requests.len();
        self.requests[place - 1].continues_timing_batch =
            route_prefix.is_fast && !place.is_multiple_of(TIMING_BATCH_MAX);
        self.requests.push(ParsedRequest {
            end: at + length,
            spans,
            ..parsed_request
        });
        Some(length)
    }
}

impl Run {
    /// Replaces the input with its leading inline commands in the array form. The rest returns to
    /// the connection.
    #[cold]
    fn convert_inline_requests(
        &mut self,
        conn: &mut Connection,
        kernel: &mut impl Kernel,
        is_begun: bool,
        limits: &Limits,
        requests_max: usize,
    ) {
        if let Source::Buffer(buffer) = self.source
            && let Some((bytes, requests)) =
                Run::inline_requests(kernel.bytes(buffer), limits, requests_max)
        {
            let mut rest = ReadBuffer::of(kernel.bytes(buffer)[bytes..].to_vec());
            rest.extend(conn.input.as_slice());
            conn.input = rest;
            kernel.release(buffer);
            self.source = Source::Input(ReadBuffer::of(requests));
        } else if !is_begun
            && let Source::Input(input) = &mut self.source
            && let Some((bytes, requests)) =
                Run::inline_requests(input.as_slice(), limits, requests_max)
        {
            input.consume(bytes);
            conn.input = std::mem::take(input);
            self.source = Source::Input(ReadBuffer::of(requests));
        }
    }

    /// Converts leading inline commands to RESP arrays, stopping at the first array. Returns the
    /// bytes consumed and the converted requests, or `None` if there are none.
    fn inline_requests(
        bytes: &[u8],
        limits: &Limits,
        requests_max: usize,
    ) -> Option<(usize, Vec<u8>)> {
        if bytes.first().is_none_or(|first| *first == b'*') {
            return None;
        }
        let mut at = 0;
        let mut requests = Vec::new();
        let mut spans = Vec::new();
        for _ in 0..requests_max {
            match parse(&bytes[at..], limits, &mut spans) {
                Parsed::Inline {
                    bytes: length,
                    request,
                } => {
                    requests.extend_from_slice(&request);
                    at += length;
                }
                Parsed::Nothing { bytes: length } => at += length,
                Parsed::Request { .. } | Parsed::Incomplete | Parsed::Malformed(_) => break,
            }
        }
        (at > 0).then_some((at, requests))
    }
}
