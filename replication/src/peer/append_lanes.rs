//! Large appends travel on lanes, which encode, check and copy them in place of the Raft thread.
//!
//! The leader opens one connection per lane beside that of its calls. It sends each large append on
//! the next lane, and in its place a [`Call::AppendOnLane`]. The follower takes the append from
//! that lane before it reads another call, so the order and the replies are those of one
//! connection.

use super::connection::Connection;
use super::message::{Append, Call, Reply};
use super::shared_append::SharedAppend;
use super::{PeerError, within};
use crate::MemberId;
use crate::api::handle::lock;
use crate::lanes::{Admission, LANES_MAX, Lane, Route};
use crate::node::Node;
use crate::runtime::{race, random};
use futures_util::future::{LocalBoxFuture, select_all};
use rkyv::{Archive, Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use tokio::sync::mpsc;

/// The first message of a lane's connection. The answer is whether the ticket is valid.
#[derive(Clone, Copy, Archive, Serialize, Deserialize)]
struct Hello {
    ticket: u64,
    lane: u8,
    compresses: bool,
}

/// The leader's end. The link's limit on unanswered calls bounds its queues.
pub(super) struct Outbox {
    queues: Vec<mpsc::UnboundedSender<Arc<SharedAppend>>>,
    next: usize,
}

impl Outbox {
    /// Starts the lanes for the member at the other end of `connection`. The future returns once
    /// one of them fails, and dropping it stops them all.
    pub(super) async fn open(
        node: &Node,
        target: MemberId,
        connection: &mut Connection,
    ) -> Result<(Outbox, LocalBoxFuture<'static, Result<(), PeerError>>), PeerError> {
        let count = node.lanes.count() as u8;
        let call = Call::OpenLanes(count);
        let opened = connection.call(&call);
        let Reply::Lanes(ticket) = within(node.call_timeout(), opened).await? else {
            return Err(PeerError::Unexpected);
        };
        let route = node.route_to(target).ok_or(PeerError::Closed)?;
        let (queues, tasks): (Vec<_>, Vec<_>) = (0..count)
            .map(|number| {
                let (queue, appends) = mpsc::unbounded_channel();
                let hello = Hello {
                    ticket,
                    lane: number,
                    compresses: route.is_in_other_region,
                };
                let route = route.clone();
                let task = move |lane| send_appends(lane, route, hello, appends);
                (queue, node.lanes.run(number.into(), task))
            })
            .unzip();
        let failure = async { select_all(tasks).await.0.and(Err(PeerError::Closed)) };
        Ok((Outbox { queues, next: 0 }, Box::pin(failure)))
    }

    /// Queues an append on a lane, and returns the call that stands for it.
    pub(super) fn send(&mut self, append: Arc<SharedAppend>) -> Call {
        let lane = self.next;
        self.next = (lane + 1) % self.queues.len();
        // A lane that has failed ends the link.
        let _ = self.queues[lane].send(append);
        Call::AppendOnLane(lane as u8)
    }
}

async fn send_appends(
    lane: Lane,
    route: Route,
    hello: Hello,
    mut appends: mpsc::UnboundedReceiver<Arc<SharedAppend>>,
) -> Result<(), PeerError> {
    let mut connection = route.dial(&lane, hello.lane, &hello).await?;
    while let Some(append) = appends.recv().await {
        append.send(&mut connection.writer).await?;
    }
    Ok(())
}

/// A ticket and a lane's number.
type QueueId = (u64, u8);

/// The queues that lanes have yet to claim.
#[derive(Clone, Default)]
pub(crate) struct Unclaimed(Arc<Mutex<BTreeMap<QueueId, mpsc::Sender<Append>>>>);

impl Unclaimed {
    /// Receives the appends of one lane, until the connection of their calls ends.
    pub(super) async fn serve(
        self,
        mut connection: Connection,
        admission: Admission,
    ) -> Result<(), PeerError> {
        let hello: Hello = connection.reader.receive().await?;
        let queue = lock(&self.0).remove(&(hello.ticket, hello.lane));
        let queue = admission.answer(&mut connection, queue).await?;
        connection.add_layers(None, hello.compresses);
        let receive = async {
            loop {
                let Call::Append(append) = connection.reader.receive().await? else {
                    return Err(PeerError::Unexpected);
                };
                queue.send(append).await.map_err(|_| PeerError::Closed)?;
            }
        };
        let closed = async {
            queue.closed().await;
            Ok(())
        };
        race(closed, receive).await
    }
}

/// The follower's end.
pub(super) struct Inbox {
    unclaimed: Unclaimed,
    ticket: u64,
    queues: Vec<mpsc::Receiver<Append>>,
}

impl Inbox {
    pub(super) fn open(unclaimed: &Unclaimed, lane_count: u8) -> Result<Inbox, PeerError> {
        if usize::from(lane_count) > LANES_MAX {
            return Err(PeerError::Malformed("too many lanes"));
        }
        let ticket = random();
        let queues = (0..lane_count).map(|lane| {
            let (sender, queue) = mpsc::channel(1);
            lock(&unclaimed.0).insert((ticket, lane), sender);
            queue
        });
        Ok(Inbox {
            queues: queues.collect(),
            unclaimed: unclaimed.clone(),
            ticket,
        })
    }

    pub(super) fn ticket(&self) -> u64 {
        self.ticket
    }

    /// Waits for the next append on a lane.
    pub(super) async fn take(&mut self, lane: u8) -> Result<Append, PeerError> {
        let queue = self.queues.get_mut(usize::from(lane));
        let queue = queue.ok_or(PeerError::Malformed("no such lane"))?;
        queue.recv().await.ok_or(PeerError::Closed)
    }
}

impl Drop for Inbox {
    fn drop(&mut self) {
        lock(&self.unclaimed.0).retain(|(ticket, _), _| *ticket != self.ticket);
    }
}
