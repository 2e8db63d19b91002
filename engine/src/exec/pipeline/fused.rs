//! Parses and routes the requests of the [fused path](crate::exec::executor::fused).

use super::router::Router;
use super::{ParsedRequest, Requests, Route};
use shards::command::fused::Head;
use shards::shard::HashedKey;
use shards::{Db, Key, Shard};
use wire::Args;

impl Requests {
    /// Takes fused requests from `bytes[at..]` until the batch has `requests_end`, or another
    /// request follows. Returns where it stopped.
    #[inline(never)]
    pub(super) fn parse_fused(
        &mut self,
        bytes: &[u8],
        mut at: usize,
        requests_end: usize,
        db: Db,
        router: &Router<'_>,
        shard: &Shard,
    ) -> usize {
        loop {
            let input = &bytes[at..];
            let spans_from = self.spans.len();
            if !self.head.as_ref().is_some_and(|head| head.starts(input)) {
                self.head = Head::parse(input);
            }
            let Some(head) = &self.head else { return at };
            let Some(length) = head.parse_arguments(input, &mut self.spans) else {
                return at;
            };
            let args = Args::new(input, &self.spans[spans_from..]);
            let Key { hash, slot, .. } = shard.key(args.get(1));
            let key = HashedKey { hash, slot, db };
            let route = router.route_of(slot);
            let index = self.requests.len() as u32;
            self.requests.push(ParsedRequest {
                start: at,
                end: at + length,
                spans: spans_from..self.spans.len(),
                route,
                command: head.fused.number,
                fused: Some(head.fused),
                key_index: 1,
                has_more_keys: false,
                slot,
                hash,
                db,
                index,
                first_key: self.ahead.keys.len() as u32,
                continues_timing_batch: false,
            });
            if head.fused.key_step != 0 {
                self.add_all_keys(input, key, router, shard);
            } else if route == Route::Own {
                self.ahead.keys.push(key);
                if head.element != 0 {
                    self.ahead
                        .seek_element(index, key, shard.hash_element(args.get(head.element)));
                }
            }
            at += length;
            if at == bytes.len() || self.requests.len() == requests_end {
                return at;
            }
        }
    }

    /// Hashes the keys after `first` of the last request, which `input` starts with, and corrects
    /// its route.
    #[inline(never)]
    pub(super) fn add_all_keys(
        &mut self,
        input: &[u8],
        first: HashedKey,
        router: &Router<'_>,
        shard: &Shard,
    ) {
        let Some(
            request @ &mut ParsedRequest {
                fused: Some(fused), ..
            },
        ) = self.requests.last_mut()
        else {
            return;
        };
        let keys = &mut self.ahead.keys;
        let step = usize::from(fused.key_step);
        keys.push(first);
        let later_spans = &self.spans[request.spans.start + 1 + step..request.spans.end];
        // The length of this iterator is known, so the capacity is checked once.
        keys.extend(later_spans.chunks_exact(step).map(|spans| {
            let span = spans[0];
            let Key { hash, slot, .. } =
                shard.key(&input[span.start as usize..][..span.len as usize]);
            HashedKey {
                hash,
                slot,
                ..first
            }
        }));
        let from = request.first_key as usize;
        request.has_more_keys = keys.len() > from + 1;
        request.route = router.route_of_all(&keys[from..]);
        if request.route == Route::CrossShard && fused.op.gathers() {
            request.first_key = self.split_keys.len() as u32;
            self.split_keys.extend_from_slice(&keys[from..]);
        }
        if request.route != Route::Own {
            keys.truncate(from);
        }
    }
}
