//! openraft's outgoing requests, on peer links.

use super::Types;
use super::convert::{RaftSnapshot, RaftVote, log_id, position};
use crate::log::record::StoredSnapshot;
use crate::node::Node;
use crate::peer::message::{Append, Appended, Ballot, Call, Reply};
use crate::peer::{CALLS_MAX, Link, PeerError, snapshot};
use crate::runtime::{race, timeout};
use crate::{MemberId, NodeInfo};
use futures_util::future::{FutureExt, LocalBoxFuture};
use futures_util::stream::{self, LocalBoxStream, Stream, StreamExt};
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{
    Backoff, NetBackoff, NetSnapshot, NetStreamAppend, NetTransferLeader, NetVote, RPCOption,
};
use openraft::raft::{AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse};
use openraft::raft::{TransferLeaderRequest, TransferLeaderResponse, VoteRequest, VoteResponse};
use std::cell::OnceCell;
use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;

/// Unanswered append requests per follower. Each holds about one fragment's worth of entries.
/// Between regions, the link's limit applies.
const APPENDS_IN_FLIGHT: usize = 8;
/// How long a new commit index waits for entries that can carry it.
const COMMIT_DELAY: Duration = Duration::from_millis(2);

type Rpc<T> = Result<T, RPCError<Types>>;
type Answer = Rpc<AppendResult<Types>>;

fn unreachable(error: impl ToString) -> RPCError<Types> {
    RPCError::Unreachable(Unreachable::from_string(error))
}

pub(super) struct Network(pub(super) Rc<Node>);

impl openraft::RaftNetworkFactory<Types> for Network {
    type Network = Client;

    async fn new_client(&mut self, target: MemberId, _: &NodeInfo) -> Client {
        Client {
            node: self.0.clone(),
            target,
            link: OnceCell::new(),
            is_heartbeat: false,
            heartbeats: VecDeque::new(),
        }
    }

    async fn new_heartbeat_client(&mut self, target: MemberId, info: &NodeInfo) -> Client {
        Client {
            is_heartbeat: true,
            ..self.new_client(target, info).await
        }
    }
}

pub(super) struct Client {
    node: Rc<Node>,
    target: MemberId,
    link: OnceCell<Link>,
    is_heartbeat: bool,
    /// Unanswered heartbeats, oldest first.
    heartbeats: VecDeque<LocalBoxFuture<'static, Answer>>,
}

impl Client {
    #[allow(clippy::result_large_err, reason = "openraft defines the error type")]
    fn send(&self, append: Append) -> LocalBoxFuture<'static, Answer> {
        let previous = log_id(append.previous);
        let last = log_id(append.last());
        // openraft postpones a purge while a stream needs the entries. Failing the stream makes it
        // send the snapshot instead.
        if !append.entries.is_empty() && append.previous.index < self.node.compaction.purge_target()
        {
            return Box::pin(async { Err(unreachable("the follower is too far behind")) });
        }
        let link = self.link.get_or_init(|| match self.is_heartbeat {
            true => Link::open(&self.node, self.target, self.node.call_timeout()),
            false => Link::for_appends(&self.node, self.target),
        });
        let reply = link.call(match self.is_heartbeat {
            true => Call::Heartbeat(append),
            false => Call::Append(append),
        });
        Box::pin(
            reply.map(move |reply| match (reply.map_err(unreachable)?, previous) {
                (Reply::Appended(Appended::Accepted), _) => Ok(Ok(last)),
                (Reply::Appended(Appended::Conflict), Some(previous)) => {
                    Ok(Err(AppendError::Conflict {
                        log_id: previous,
                        hint: None,
                    }))
                }
                (Reply::Appended(Appended::HigherVote(vote)), _) => {
                    Ok(Err(AppendError::HigherVote(vote.into())))
                }
                _ => Err(unreachable(PeerError::Unexpected)),
            }),
        )
    }

    /// openraft sends the next heartbeat only after this returns, so the wait is limited to one
    /// interval. On a slower network, openraft gets the answer to an earlier heartbeat. That is
    /// safe because the lease does not use openraft's timestamps.
    #[allow(clippy::result_large_err, reason = "openraft defines the error")]
    async fn heartbeat(&mut self, append: Append) -> Answer {
        let previous = log_id(append.previous);
        self.heartbeats
            .retain_mut(|earlier| earlier.now_or_never().is_none());
        self.heartbeats.push_back(self.send(append));
        let interval = self.node.config.timeouts.heartbeat;
        let Some(answer) = timeout(interval, &mut self.heartbeats[0]).await else {
            return Err(unreachable(PeerError::TimedOut));
        };
        self.heartbeats.pop_front();
        match answer {
            Ok(Err(AppendError::Conflict { log_id, .. })) if Some(log_id) != previous => {
                Ok(Ok(previous))
            }
            answer => answer,
        }
    }

    #[allow(clippy::result_large_err, reason = "openraft defines the error")]
    async fn request_vote(
        &self,
        request: VoteRequest<Types>,
        pre_vote: bool,
    ) -> Rpc<VoteResponse<Types>> {
        let ballot = Ballot {
            vote: request.vote.into(),
            last: position(request.last_log_id),
            pre_vote,
            transfer: request.leadership_transfer_from.is_some(),
        };
        match self
            .node
            .call(self.target, Call::Vote(ballot))
            .await
            .map_err(unreachable)?
        {
            Reply::Voted {
                vote,
                granted,
                last,
            } => {
                // The handshake for this very request may have shown that this node is a copy.
                let granted = granted && self.node.may_elect(position(request.last_log_id));
                Ok(VoteResponse {
                    vote: vote.into(),
                    vote_granted: granted,
                    last_log_id: log_id(last),
                })
            }
            _ => Err(unreachable(PeerError::Unexpected)),
        }
    }
}

/// Skips a request without entries if another follows shortly. Under load this halves the number of
/// messages.
fn coalesce(requests: impl Stream<Item = Append> + Unpin) -> impl Stream<Item = Append> {
    stream::unfold(requests.fuse(), |mut requests| async {
        let mut append = requests.next().await?;
        if append.entries.is_empty() {
            append = timeout(COMMIT_DELAY, requests.next())
                .await
                .flatten()
                .unwrap_or(append);
        }
        Some((append, requests))
    })
}

impl NetStreamAppend<Types> for Client {
    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        _: RPCOption,
    ) -> LocalBoxFuture<'s, Rpc<LocalBoxStream<'s, Answer>>>
    where
        S: Stream<Item = AppendEntriesRequest<Types>> + Unpin + 'static,
    {
        let mut requests = input.map(Append::from).boxed_local();
        Box::pin(async move {
            if self.is_heartbeat
                && let Some(append) = requests.next().await
            {
                return Ok(stream::once(self.heartbeat(append)).boxed_local());
            }
            let client = &*self;
            let in_flight = if self.node.spans_regions() {
                CALLS_MAX
            } else {
                APPENDS_IN_FLIGHT
            };
            Ok(coalesce(requests)
                .map(move |append| client.send(append))
                .buffered(in_flight)
                .boxed_local())
        })
    }
}

impl NetVote<Types> for Client {
    async fn vote(
        &mut self,
        request: VoteRequest<Types>,
        _: RPCOption,
    ) -> Rpc<VoteResponse<Types>> {
        self.request_vote(request, false).await
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<Types>,
        _: RPCOption,
    ) -> Rpc<VoteResponse<Types>> {
        self.request_vote(request, true).await
    }
}

impl NetTransferLeader<Types> for Client {
    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<Types>,
        _: RPCOption,
    ) -> Rpc<TransferLeaderResponse<Types>> {
        let from = (*request.from_leader()).into();
        let to = *request.to_node_id();
        let last = position(request.last_log_id().copied());
        self.node
            .call(self.target, Call::Transfer { from, to, last })
            .await
            .map(|_| Ok(()))
            .map_err(unreachable)
    }
}

impl NetSnapshot<Types> for Client {
    type SnapshotData = StoredSnapshot;

    async fn full_snapshot(
        &mut self,
        vote: RaftVote,
        snapshot: RaftSnapshot,
        cancel: impl Future<Output = ReplicationClosed> + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        let sent = snapshot::send(&self.node, self.target, vote.into(), snapshot.snapshot);
        let sent = sent.map(|sent| Ok(SnapshotResponse::new(sent.map_err(unreachable)?.into())));
        race(cancel.map(|closed| Err(closed.into())), sent).await
    }
}

impl NetBackoff<Types> for Client {
    fn backoff(&self) -> Option<Backoff> {
        Some(Backoff::new(std::iter::repeat(
            self.node.config.timeouts.heartbeat,
        )))
    }
}
