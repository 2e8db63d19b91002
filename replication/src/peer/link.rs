//! An outgoing connection for pipelined calls. It connects on demand, and an error fails every
//! waiting call.

use super::PeerError;
use super::append_lanes::Outbox;
use super::connection::Connection;
use super::handshake::dial_member;
use super::message::{Appended, Call, Purpose, Reply};
use crate::MemberId;
use crate::node::Node;
use crate::node::leadership::Stamp;
use crate::runtime::{Signal, now, race, spawn};
use futures_util::FutureExt;
use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::future::pending;
use std::rc::Rc;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};

/// The most calls that wait to be sent, and the most that wait for a reply.
pub(crate) const CALLS_MAX: usize = 32;

type Responder = oneshot::Sender<Result<Reply, PeerError>>;

pub(crate) struct Link(mpsc::Sender<(Call, Responder)>);

impl Link {
    /// The connection is closed if calls wait for `limit` without any reply.
    pub(crate) fn open(node: &Rc<Node>, target: MemberId, limit: Duration) -> Link {
        Link::start(node, target, limit, false)
    }

    /// A link that sends large appends on lanes, if this node has several.
    pub(crate) fn for_appends(node: &Rc<Node>, target: MemberId) -> Link {
        // An asynchronous group's log is small, and its lanes carry the stream.
        let has_lanes = node.asynchronous.is_none() && node.lanes.count() > 1;
        Link::start(node, target, node.bulk_timeout(), has_lanes)
    }

    fn start(node: &Rc<Node>, target: MemberId, limit: Duration, has_lanes: bool) -> Link {
        let (sender, mut calls) = mpsc::channel(CALLS_MAX);
        let session = Session {
            node: node.clone(),
            target,
            limit,
            has_lanes,
            sent: RefCell::default(),
            changed: Signal::default(),
        };
        spawn(async move {
            while let Some(first) = calls.recv().await {
                let mut first = Some(first);
                let Err(error) = session.run(&mut first, &mut calls).await else {
                    return;
                };
                let unsent = first
                    .into_iter()
                    .chain(std::iter::from_fn(|| calls.try_recv().ok()))
                    .map(|(_, responder)| responder);
                for responder in session
                    .sent
                    .take()
                    .into_iter()
                    .map(|(_, responder)| responder)
                    .chain(unsent)
                {
                    let _ = responder.send(Err(error.clone()));
                }
            }
        });
        Link(sender)
    }

    /// Queues the call at once. Dropping the future does not cancel it.
    pub(crate) fn call(
        &self,
        call: Call,
    ) -> impl Future<Output = Result<Reply, PeerError>> + use<> {
        let (responder, reply) = oneshot::channel();
        let _ = self.0.try_send((call, responder));
        async { reply.await.unwrap_or(Err(PeerError::Overloaded)) }
    }
}

struct Session {
    node: Rc<Node>,
    target: MemberId,
    limit: Duration,
    has_lanes: bool,
    sent: RefCell<VecDeque<(Option<Stamp>, Responder)>>,
    changed: Signal,
}

impl Session {
    /// Returns `Ok` once the link is dropped.
    async fn run(
        &self,
        first: &mut Option<(Call, Responder)>,
        calls: &mut mpsc::Receiver<(Call, Responder)>,
    ) -> Result<(), PeerError> {
        let (mut connection, welcome) =
            dial_member(&self.node, self.target, Purpose::Calls).await?;
        let (mut outbox, lane_failure) = if self.has_lanes {
            let (outbox, failure) = Outbox::open(&self.node, self.target, &mut connection).await?;
            (Some(outbox), failure)
        } else {
            (None, pending().boxed_local())
        };
        let Connection {
            mut reader,
            mut writer,
            ..
        } = connection;
        let waiting_since = Cell::new(now());
        let send = async {
            while let Some((call, responder)) = if first.is_some() {
                first.take()
            } else {
                calls.recv().await
            } {
                if self.sent.borrow().is_empty() {
                    waiting_since.set(now());
                }
                self.sent
                    .borrow_mut()
                    .push_back((self.node.stamp(&call), responder));
                match call {
                    Call::Append(append) => {
                        let shared = self.node.recent_appends.share(append);
                        match outbox.as_mut() {
                            Some(outbox) if self.node.lanes.offloads(shared.bytes()) => {
                                writer.send(&outbox.send(shared)).await?
                            }
                            _ => shared.send(&mut writer).await?,
                        }
                    }
                    other => writer.send(&other).await?,
                }
                self.changed
                    .wait_until(|| self.sent.borrow().len() < CALLS_MAX)
                    .await;
            }
            Ok(())
        };
        let receive = async {
            loop {
                let reply: Reply = reader.receive().await?;
                self.node
                    .check_connection(self.target, &welcome.info.peer_address)?;
                let (stamp, responder) = self
                    .sent
                    .borrow_mut()
                    .pop_front()
                    .ok_or(PeerError::Unexpected)?;
                if let (
                    Some(stamp),
                    Reply::Appended(appended @ (Appended::Accepted | Appended::Conflict)),
                ) = (stamp, &reply)
                {
                    let promised = Duration::from_millis(welcome.election_ms.into());
                    self.node.acknowledged(
                        self.target,
                        stamp,
                        *appended == Appended::Accepted,
                        promised,
                    );
                }
                let _ = responder.send(Ok(reply));
                waiting_since.set(now());
                self.changed.notify();
            }
        };
        let watchdog = async {
            self.node
                .ticked
                .wait_until(|| {
                    !self.sent.borrow().is_empty() && now() >= waiting_since.get() + self.limit
                })
                .await;
            Err(PeerError::TimedOut)
        };
        race(receive, race(send, race(watchdog, lane_failure))).await
    }
}
