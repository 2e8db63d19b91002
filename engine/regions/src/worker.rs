//! One core's part: starts its senders, and answers the requests of senders and receivers.

use crate::protocol::{Batch, Request, peer};
use crate::sender::Sender;
use crate::{Node, race};
use config::settings::Settings;
use replication::{CallError, Encoding, GroupRequest, Responder};
use shards::change_index::{Counts, Definitions, Page, Peer, Session, is_index};
use shards::{Db, PartitionId, Shard};
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

/// The least time between pages that only acknowledge.
const ACKNOWLEDGE_NS: u64 = 50_000_000;
/// The interval at which every partition repeats its position.
const REPEAT_NS: u64 = 2_000_000_000;

/// A shard with the subsystems that must see its changes.
pub trait Host {
    fn shard(&mut self) -> &mut Shard;

    fn settings(&self) -> &Settings;

    /// Whether a transaction has locked one of the keys.
    fn is_locked(&self, db: Db, page: &Page<'_>) -> bool;

    /// Evicts keys if that is needed and allowed. Returns whether the page may be applied.
    fn make_room(&mut self, db: Db, page: &Page<'_>, now: u64) -> bool;

    /// Logs what the change index has changed, as one atomic group.
    fn log_changes(&mut self, now: u64);
}

/// One core's links.
#[derive(Default)]
pub struct Worker {
    /// The shard's definitions, for admission while the shard is on another core.
    definitions: Definitions,
    links: BTreeMap<(Db, u64), Outgoing>,
    counts: BTreeMap<(Db, u64), Counts>,
    is_listening: bool,
}

struct Outgoing {
    sender: Sender,
    /// Dropping it ends the task.
    _running: flume::Sender<()>,
    session: Option<Session>,
    read: Option<Responder>,
    acknowledge_ns: u64,
    repeat_ns: u64,
}

/// What the event loop lends for one call.
pub struct Context<'a> {
    pub worker: &'a mut Worker,
    pub host: &'a mut dyn Host,
    pub node: Arc<dyn Node>,
    pub core: u16,
    pub partitions: Range<u16>,
    /// Whether this core owns a partition and may write to it now.
    pub is_served: &'a dyn Fn(PartitionId) -> bool,
    /// `None` on a standalone server.
    pub term: Option<u64>,
    pub now_ms: u64,
    pub now_ns: u64,
    /// To send once everything that this core has logged is committed.
    pub replies: Vec<(Responder, Result<Vec<u8>, CallError>)>,
}

impl Worker {
    pub fn definitions(&self) -> &Definitions {
        &self.definitions
    }

    /// True once.
    pub fn must_listen(&mut self) -> bool {
        !std::mem::replace(&mut self.is_listening, true)
    }

    /// Adopts the shard's definitions.
    pub fn define(&mut self, shard: &Shard, node: &dyn Node, core: u16) {
        self.definitions.clone_from(shard.change_definitions());
        let exists = |(db, id): &(Db, u64)| {
            self.definitions
                .get(db)
                .is_some_and(|own| own.links.iter().any(|link| link.id == *id))
        };
        self.links.retain(|link, _| exists(link));
        self.counts.retain(|link, _| exists(link));
        node.reports().define(core, &self.definitions);
    }

    /// Whether [`Context::send`] may have work.
    #[inline]
    pub fn has_readers(&self) -> bool {
        self.links.values().any(|link| link.read.is_some())
    }
}

impl Context<'_> {
    /// Runs on a leader in every periodic tick.
    pub fn maintain(&mut self) {
        let backlogs = self
            .host
            .shard()
            .maintain_changes(self.is_served, self.now_ms);
        self.host.log_changes(self.now_ms);
        self.node
            .reports()
            .publish(self.core, &backlogs, &self.worker.counts);
        let Some(term) = self.term else { return };
        for (db, definition) in &self.worker.definitions {
            for link in definition.links.iter().cloned() {
                let (id, namespace, own_region) = (
                    (*db, link.id),
                    self.host.settings().namespaces.title(*db),
                    definition.region.clone(),
                );
                let is_suspended = self.node.is_suspended(*db, link.id);
                let sender = Sender {
                    term,
                    core: self.core,
                    partition: self.partitions.start,
                    db: *db,
                    namespace,
                    own_region,
                    link,
                    is_suspended,
                };
                if self
                    .worker
                    .links
                    .get(&id)
                    .is_none_or(|running| running.sender != sender)
                {
                    self.worker.links.insert(id, start(sender, &self.node));
                }
            }
        }
    }

    /// Answers the senders that wait for a batch.
    pub fn send(&mut self) {
        for (id, link) in self
            .worker
            .links
            .iter_mut()
            .filter(|(_, link)| link.read.is_some())
        {
            let Some(session) = &mut link.session else {
                continue;
            };
            let is_due = |next_ns: &mut u64, interval_ns| {
                (self.now_ns >= *next_ns)
                    .then(|| *next_ns = self.now_ns + interval_ns)
                    .is_some()
            };
            let (repeats, acknowledges) = (
                is_due(&mut link.repeat_ns, REPEAT_NS),
                is_due(&mut link.acknowledge_ns, ACKNOWLEDGE_NS),
            );
            if repeats {
                session.repeat();
            }
            let counts = self.worker.counts.entry(*id).or_default();
            let pages = self.host.shard().read_link(
                session,
                (self.is_served, acknowledges),
                counts,
                self.now_ms,
            );
            if let Some(responder) = link
                .read
                .take_if(|_| repeats || !pages.as_ref().is_ok_and(Vec::is_empty))
            {
                self.host.log_changes(self.now_ms);
                let batch = pages.map(|pages| Batch {
                    pages,
                    is_behind: session.is_behind(),
                    is_unverified: session.is_unverified(),
                });
                self.replies.push((responder, encoded(batch)));
            }
        }
    }

    pub fn answer(
        &mut self,
        GroupRequest {
            body, responder, ..
        }: GroupRequest,
    ) {
        let reply = match Request::decode(&body) {
            None => Err(CallError::Refused(
                "malformed message between groups".into(),
            )),
            Some(Request::Identify { namespace, caller }) => {
                let reply = encoded(self.identify(&namespace, &caller));
                return self.replies.push((responder, reply));
            }
            Some(Request::Read {
                term,
                db,
                link,
                epoch,
            }) => match self.worker.links.get_mut(&(Db(db), link)) {
                Some(outgoing) if self.term == Some(term) => {
                    outgoing.session = epoch
                        .map(|epoch| Session::new(peer((db, link, epoch))))
                        .or(outgoing.session.take());
                    outgoing.read = Some(responder);
                    return;
                }
                _ => Err(CallError::Unavailable(
                    "the link or the term has ended".into(),
                )),
            },
            // The sender learns what has committed from this region's own pages.
            Some(Request::Apply { peer: ids, pages }) => encoded(self.apply(peer(ids), &pages)),
            Some(Request::Expel { peer: ids }) => {
                let result = self
                    .host
                    .shard()
                    .expel(peer(ids), self.is_served, self.now_ms);
                self.host.log_changes(self.now_ms);
                encoded(result.map(|()| (false, self.partitions.end)))
            }
            Some(Request::Status { db }) => encoded(Ok(self.node.reports().of(Db(db)))),
            Some(Request::FindServices { db }) => encoded(Ok((
                self.host
                    .shard()
                    .stores()
                    .iter()
                    .any(|(id, _)| id.db == db && !is_index(id)),
                self.partitions.end,
            ))),
        };
        responder.send(reply);
    }

    fn identify(
        &self,
        namespace: &str,
        caller: &str,
    ) -> Result<(u16, String, Option<u64>), String> {
        let db = self
            .host
            .settings()
            .db_meant(namespace.as_bytes())
            .ok_or_else(|| format!("it has no namespace '{namespace}'"))?;
        Ok(
            match self
                .worker
                .definitions
                .get(&db)
                .filter(|definition| !definition.links.is_empty())
            {
                Some(definition) => {
                    let link = definition.link(caller).map(|link| link.id);
                    link.map_or(Ok(()), |link| self.refuse_suspended(db, link))?;
                    (db.0, definition.region.clone(), link)
                }
                None => (db.0, self.node.region(), None),
            },
        )
    }

    fn refuse_suspended(&self, db: Db, link: u64) -> Result<(), String> {
        if self.node.is_suspended(db, link) {
            Err("its link is suspended; see `corewheel region status` there".into())
        } else {
            Ok(())
        }
    }

    fn apply(&mut self, peer: Peer, pages: &[u8]) -> Result<Vec<u16>, String> {
        self.refuse_suspended(peer.db, peer.link)?;
        let mut applied = Vec::new();
        // Pages are independent. After an error, the others may still free memory, or reveal a
        // rollback.
        let mut first_error = None;
        for mut page in Page::split(pages).ok_or("a batch is malformed")? {
            if !(self.is_served)(page.partition) || self.host.is_locked(peer.db, &page) {
                continue;
            }
            if page.has_entries() && !self.host.make_room(peer.db, &page, self.now_ms) {
                first_error.get_or_insert_with(|| {
                    "it has reached maxmemory or the namespace's quota, and cannot evict".into()
                });
                // Without the acknowledgement, a new leader could not send its own changes, and so
                // could never evict them.
                page = page.without_changes();
            }
            let counts = self.worker.counts.entry((peer.db, peer.link)).or_default();
            let result = self
                .host
                .shard()
                .apply_page(peer, &page, counts, self.now_ms);
            self.host.log_changes(self.now_ms);
            match result {
                Ok(()) => applied.push(page.partition.0),
                Err(error) => _ = first_error.get_or_insert(error),
            }
        }
        first_error.map_or(Ok(applied), Err)
    }
}

fn start(sender: Sender, node: &Arc<dyn Node>) -> Outgoing {
    let ((running, stopped), task, shared) = (flume::bounded(0), sender.clone(), node.clone());
    node.raft().spawn(move |network| async move {
        let stopped = async { stopped.recv_async().await.unwrap_or_default() };
        network
            .during_term(task.term, race(stopped, task.run(&network, &*shared)))
            .await;
    });
    Outgoing {
        sender,
        _running: running,
        session: None,
        read: None,
        acknowledge_ns: 0,
        repeat_ns: 0,
    }
}

fn encoded(reply: Result<impl Encoding, String>) -> Result<Vec<u8>, CallError> {
    reply
        .map(|reply| reply.encode(Vec::new()))
        .map_err(CallError::Refused)
}
