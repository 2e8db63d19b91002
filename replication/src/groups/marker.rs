//! Pauses a leader on another node's request, and logs markers. The engine builds the restore
//! points of a cluster from these steps.
//!
//! A marker directly follows the last write before the pause, in the same term. Its commit
//! therefore proves that the group accepted no write between the start of the pause and the request
//! for the marker.

use super::Network;
use crate::encoding::Encoding;
use crate::log::record::Command;
use crate::node::Node;
use crate::runtime::{Instant, now, random, spawn};
use crate::{CallError, GroupId};
use rkyv::{Archive, Deserialize, Serialize};
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

/// The service number of [`Request`]. The replication shard answers it.
pub(super) const SERVICE: u8 = u8::MAX - 1;

/// A leader resumes this long after it was asked to pause.
const PAUSE_MAX: Duration = Duration::from_secs(1);
const NOTE_BYTES_MAX: usize = 64 << 10;

/// A position in one group's log.
#[derive(
    Clone,
    Copy,
    Debug,
    PartialEq,
    Eq,
    serde::Serialize,
    serde::Deserialize,
    Archive,
    Serialize,
    Deserialize,
)]
pub struct Marker {
    /// A random number, which the log entry holds too. It tells logs with the same indexes apart.
    pub id: u64,
    /// The index of the entry.
    pub index: u64,
    /// Its term.
    pub term: u64,
    /// The leader's wall clock, in Unix milliseconds.
    pub time_ms: u64,
}

impl Marker {
    /// How long a leader at most postpones compaction after the marker of a backup.
    pub const RETENTION: Duration = Duration::from_secs(60);
}

#[derive(Archive, Serialize, Deserialize)]
enum Request {
    /// Replies once no command runs and all writes are committed.
    Pause(u64),
    /// Ends the pause with this ID. Replies with the committed [`Marker`].
    Mark { id: u64, retains_files: bool },
    /// Ends the pause with this ID without a marker, or the retention of its marker's files.
    Resume(u64),
    /// Logs a marker with a note, without a pause.
    Note(Vec<u8>),
}

type Reply = flume::Sender<Result<Vec<u8>, CallError>>;
/// Whether to retain the files, and where to send the marker.
type Mark = (bool, Reply);

#[derive(Default)]
pub(super) struct Markers {
    /// The latest pause: its ID, and the channel for the request to log its marker. Closing the
    /// channel ends the pause.
    pause: RefCell<Option<(u64, flume::Sender<Mark>)>>,
    /// The marker whose files are retained, and until when.
    retained: Cell<Option<(u64, Instant)>>,
}

impl Node {
    /// Whether compaction must wait, because a backup has yet to link the snapshot and log that
    /// precede its marker.
    pub(crate) fn awaits_backup(&self) -> bool {
        self.groups
            .markers
            .retained
            .get()
            .is_some_and(|(_, until)| now() < until)
    }
}

impl Network {
    /// Pauses all commands on the leader of `group`, for at most one second. `id` is a random
    /// number.
    pub async fn pause(&self, group: GroupId, id: u64) -> Result<(), CallError> {
        self.request(group, Request::Pause(id)).await
    }

    /// Logs a marker and resumes. Fails if the pause has ended.
    pub async fn mark(
        &self,
        group: GroupId,
        id: u64,
        retains_files: bool,
    ) -> Result<Marker, CallError> {
        self.request(group, Request::Mark { id, retains_files })
            .await
    }

    /// Ends a pause early, or the retention of a marker's files.
    pub async fn resume(&self, group: GroupId, id: u64) -> Result<(), CallError> {
        self.request(group, Request::Resume(id)).await
    }

    /// Logs bytes that only [`Log::notes`](crate::offline::Log::notes) reads.
    pub async fn log_note(&self, group: GroupId, note: Vec<u8>) -> Result<(), CallError> {
        self.request::<Marker>(group, Request::Note(note))
            .await
            .map(drop)
    }

    /// A random number.
    pub fn random(&self) -> u64 {
        random()
    }

    async fn request<T: Encoding>(&self, group: GroupId, request: Request) -> Result<T, CallError> {
        T::decode(
            &self
                .call(group, 0, SERVICE, request.encode(Vec::new()))
                .await?,
        )
        .ok_or_else(malformed)
    }
}

fn malformed() -> CallError {
    CallError::Refused("malformed message between groups".to_owned())
}

fn unavailable(why: impl ToString) -> CallError {
    CallError::Unavailable(why.to_string())
}

/// Answers a request on the leader of `term`.
pub(super) async fn execute(node: &Rc<Node>, term: u64, body: &[u8]) -> Result<Vec<u8>, CallError> {
    let take = |id| {
        node.groups
            .markers
            .pause
            .borrow_mut()
            .take_if(|(paused, _)| *paused == id)
            .map(|(_, sender)| sender)
    };
    let (reply, answer) = flume::bounded(1);
    match Request::decode(body).ok_or_else(malformed)? {
        Request::Pause(_)
            if node
                .groups
                .markers
                .pause
                .borrow()
                .as_ref()
                .is_some_and(|(_, sender)| !sender.is_disconnected()) =>
        {
            return Err(unavailable("another restore point is being created"));
        }
        Request::Pause(id) => {
            let (sender, marks) = flume::bounded(1);
            node.groups.markers.pause.replace(Some((id, sender)));
            spawn(pause(node.clone(), term, id, reply, marks));
        }
        Request::Mark { id, retains_files } => drop(
            take(id)
                .ok_or_else(timed_out)?
                .try_send((retains_files, reply)),
        ),
        Request::Resume(id) => {
            take(id);
            node.groups
                .markers
                .retained
                .update(|retained| retained.filter(|(marker, _)| *marker != id));
            return Ok(().encode(Vec::new()));
        }
        Request::Note(note) if note.len() > NOTE_BYTES_MAX => return Err(malformed()),
        Request::Note(note) => return propose(node, term, random(), note).await.await,
    }
    answer
        .recv_async()
        .await
        .unwrap_or_else(|_| Err(timed_out()))
}

fn timed_out() -> CallError {
    unavailable(format!(
        "the pause ended before every group was ready; it lasts at most {} s",
        PAUSE_MAX.as_secs()
    ))
}

async fn pause(node: Rc<Node>, term: u64, id: u64, paused: Reply, marks: flume::Receiver<Mark>) {
    let mark = async {
        let _ = paused.try_send(Ok(().encode(Vec::new())));
        let (retains_files, reply) = marks.recv_async().await.ok()?;
        if retains_files {
            node.groups
                .markers
                .retained
                .set(Some((id, now() + Marker::RETENTION)));
        }
        // Later writes are proposed after it, so they need not wait for its commit.
        Some((propose(&node, term, id, Vec::new()).await, reply))
    };
    let proposed = node.while_paused(term, PAUSE_MAX, mark).await;
    drop((paused, marks));
    if let Some((committed, reply)) = proposed.flatten() {
        let _ = reply.try_send(committed.await);
    }
}

/// Appends a marker. The result is ready once it is committed, and in this node's files.
async fn propose(
    node: &Rc<Node>,
    term: u64,
    id: u64,
    note: Vec<u8>,
) -> impl Future<Output = Result<Vec<u8>, CallError>> + use<> {
    let node = node.clone();
    let time_ms = node.platform.wall_ms();
    let proposal = node
        .raft()
        .propose(term, Command::Marker { id, note })
        .await;
    async move {
        let index = proposal
            .await
            .ok_or_else(|| unavailable("the leader changed"))?;
        node.changed
            .wait_until(|| node.log.stats().synced_index >= index)
            .await;
        Ok(Marker {
            id,
            index,
            term,
            time_ms,
        }
        .encode(Vec::new()))
    }
}
