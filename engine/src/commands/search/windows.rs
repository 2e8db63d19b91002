//! Runs the passes of a [`Stream`], for an aggregation that was too large for one.

use super::queries::{index_query, merge};
use super::replies::{self, Timing};
use crate::commands::{CommandContext, GatherCallback};
use crate::groups::forward::Client;
use crate::indexes::cursors::{Opening, Remainder};
use crate::indexes::fanout::{self, FanoutError};
use crate::mesh::scatter_gather::{CoreQuery, CoreResponse};
use crate::shared_state::SharedState;
use base::request::Request;
use netio::Kernel;
use replication::Network;
use search::{Error, Partial, Partitions, Plan, Result, Stream};
use std::sync::mpsc;
use wire::Reply;
use wire::error::Code;

/// An aggregation in progress, and the cursor for its rows.
pub(super) struct Streaming {
    /// The `FT.AGGREGATE`.
    pub(super) request: Request,
    pub(super) stream: Stream,
    pub(super) opening: Option<Opening>,
}

/// Whether a query that has failed with this error must run again as a stream.
pub(super) fn is_needed(plan: &Plan, error: &[u8]) -> bool {
    let code = Code::of(&String::from_utf8_lossy(error));
    code == Code::TooLarge && plan.can_stream() && plan.partial.is_none()
}

impl Streaming {
    /// Replies, or returns itself if another pass must come first.
    fn absorb(
        mut self,
        shared: &SharedState,
        merged: Partial,
        reply: &mut Reply<'_>,
    ) -> Result<Option<Streaming>> {
        if merged.partitions != Partitions::ALL {
            let why = "some partitions have moved to another group";
            return Err(Error::new("TRYAGAIN", why));
        }
        let Some(page) = self.stream.absorb(merged)? else {
            return Ok(Some(self));
        };
        let Streaming {
            request,
            stream,
            opening,
        } = self;
        match opening {
            Some(opening) => {
                let remainder =
                    (!stream.is_done()).then(|| Box::new(Remainder { request, stream }));
                let shares = &shared.shares.cursor_bytes;
                let (page, next) = shared.cursors.open(shares, opening, page, remainder)?;
                replies::write_cursor_page(&page, next, reply);
            }
            None => replies::write_page(stream.plan(), &page, &Timing::default(), reply),
        }
        Ok(None)
    }

    /// Runs passes until it can reply.
    pub(super) fn run<K: Kernel>(self, ctx: &mut CommandContext<'_, K>) {
        if !ctx.spans_groups() {
            return self.run_on_cores(ctx);
        }
        let client = ctx.client(&self.request);
        ctx.reply_from_task(move |network, shared| async move {
            let mut out = Vec::new();
            let reply = &mut Reply::new(&mut out, self.request.proto);
            if let Err(error) = self.run_on_groups(&network, &shared, &client, reply).await {
                reply.error(&error.to_string());
            }
            Ok(out)
        });
    }

    pub(super) async fn run_on_groups(
        mut self,
        network: &Network,
        shared: &SharedState,
        client: &Client,
        reply: &mut Reply<'_>,
    ) -> std::result::Result<(), FanoutError> {
        loop {
            let started_ns = network.now_ns();
            let mut plan = self.stream.plan().clone();
            let schema = plan.schema.clone();
            let mut args = Vec::from_iter(self.request.args().iter_from(0));
            args[1] = schema.name().as_bytes();
            let merged = fanout::run(network, &shared.groups, client, &mut plan, &args).await?;
            if let Some(opening) = &mut self.opening {
                opening.at.0 += network.now_ns().saturating_sub(started_ns);
            }
            match self.absorb(shared, merged, reply)? {
                Some(next) => self = next,
                None => return Ok(()),
            }
        }
    }

    fn run_on_cores<K: Kernel>(mut self, ctx: &mut CommandContext<'_, K>) {
        let query = index_query(ctx, &self.request, self.stream.plan().clone());
        let then: GatherCallback<K> = Box::new(move |ctx, responses, reply| {
            if let Some(opening) = &mut self.opening {
                opening.at = ctx.now().monotonic;
            }
            let results = responses.into_iter().map(|response| match response {
                CoreResponse::Index { result, .. } => *result,
                _ => unreachable!("the query was for an index"),
            });
            self.merge_window(ctx, results.collect(), reply);
        });
        ctx.scatter(CoreQuery::Index(query), then);
    }

    /// Merges without holding up the core, where the client may wait for a helper thread.
    fn merge_window<K: Kernel>(
        self,
        ctx: &mut CommandContext<'_, K>,
        results: Vec<Result<Partial>>,
        reply: &mut Reply<'_>,
    ) {
        let shared = ctx.shared().clone();
        let (unfinished, next) = mpsc::channel();
        let work = move || {
            let mut out = Vec::new();
            let reply = &mut Reply::new(&mut out, self.request.proto);
            let merged = merge(self.stream.plan(), results);
            match merged.and_then(|merged| self.absorb(&shared, merged, reply)) {
                // Nobody receives it if the client has left.
                Ok(Some(streaming)) => _ = unfinished.send(streaming),
                Ok(None) => {}
                Err(error) => reply.error(&error.to_string()),
            }
            out
        };
        let go_on =
            move |ctx: &mut CommandContext<'_, K>, bytes: &[u8], reply: &mut Reply<'_>| match next
                .try_recv()
            {
                Ok(streaming) => Streaming::run_on_cores(streaming, ctx),
                Err(_) => reply.raw(bytes),
            };
        if !ctx.may_offload() {
            return go_on(ctx, &work(), reply);
        }
        let then: GatherCallback<K> = Box::new(move |ctx, responses, reply| {
            let [CoreResponse::Reply(bytes)] = &responses[..] else {
                unreachable!("a helper thread gives one reply")
            };
            go_on(ctx, bytes, reply);
        });
        ctx.offload(Box::new(work), then);
    }
}
