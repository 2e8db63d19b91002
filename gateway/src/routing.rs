//! Routing of commands to the groups of a sharded cluster.
//!
//! A command goes to the owner of its expected slot, by a cached copy of the partition map. `MOVED`
//! corrects both, and proves that the command did not run, so it is sent again.

use crate::pool::{Pool, PoolError};
use crate::{answer, forward};
use futures_util::future::join_all;
use serde::Deserialize;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::time::{Instant, sleep};
use wire::error::cause;
use wire::slot::{SLOT_COUNT, Slot};
use wire::{Redirect, Value};

/// How long the map is used without a redirect.
pub(crate) const MAP_TTL: Duration = Duration::from_secs(1);
const RETRY_DELAY: Duration = Duration::from_millis(5);
const REDIRECTS_MAX: usize = 1000;
const MACHINE_SLOTS_MAX: usize = 4096;

/// The commands of the gateway's own routes whose first argument is a key. Others find their group
/// by a redirect.
const KEY_COMMANDS: &[&str] = &[
    "GET", "SET", "DEL", "DELEX", "EXISTS", "GETRANGE", "INCRBY", "PTTL", "STRLEN", "TTL", "TYPE",
];

/// The slot of the coordination stores is that of this name.
pub(crate) const COORDINATION_STORE: &[u8] = b"kv";

type Replies = Result<Vec<Value>, PoolError>;

/// Which group owns each partition. It is empty unless the cluster is sharded. A group of `None` is
/// this node's.
#[derive(Default, Deserialize)]
pub(crate) struct PartitionMap {
    own: u16,
    owners: Vec<u16>,
    groups: Vec<Group>,
}

#[derive(Deserialize)]
struct Group {
    id: u16,
    leader: Option<String>,
}

impl PartitionMap {
    pub(crate) fn partition(&self, slot: Slot) -> usize {
        usize::from(slot.0) * self.owners.len() / usize::from(SLOT_COUNT)
    }

    pub(crate) fn owner(&self, slot: Slot) -> Option<u16> {
        self.owners
            .get(self.partition(slot))
            .copied()
            .filter(|group| *group != self.own)
    }

    /// Like [`PartitionMap::owner`], but prefers the address of a redirect: while the first group
    /// is down, the map misses a finished move.
    fn destination(&self, slot: Slot, redirects: &BTreeMap<u16, String>) -> Option<u16> {
        let named = redirects.get(&slot.0).and_then(|address| {
            self.groups
                .iter()
                .find(|group| group.leader.as_ref() == Some(address))
        });
        named.map_or_else(
            || self.owner(slot),
            |group| (group.id != self.own).then_some(group.id),
        )
    }

    /// The groups that own any partition.
    pub(crate) fn groups(&self) -> BTreeSet<Option<u16>> {
        let groups = self
            .owners
            .iter()
            .map(|&group| (group != self.own).then_some(group));
        groups
            .chain(self.owners.is_empty().then_some(None))
            .collect()
    }
}

#[derive(Default)]
pub(crate) struct Router {
    /// The cached map, and when it was last requested.
    cache: Mutex<(Arc<PartitionMap>, Option<Instant>)>,
    /// By namespace, the slot of the last redirected state machine command. It is exact for a
    /// namespace with one store.
    machine_slots: Mutex<BTreeMap<String, Slot>>,
}

impl Router {
    /// Fetches the map if it is older than `age_max`. Meanwhile, other callers get the old one.
    pub(crate) async fn map(&self, pool: &Pool, age_max: Duration) -> Arc<PartitionMap> {
        let cache = || self.cache.lock().unwrap_or_else(PoisonError::into_inner);
        match &mut *cache() {
            (map, Some(requested)) if requested.elapsed() < age_max => return map.clone(),
            (_, requested) => *requested = Some(Instant::now()),
        }
        #[derive(Deserialize)]
        struct Status {
            sharding: PartitionMap,
        }
        let json = Box::pin(pool.ask_as_gateway(&["GATEWAY", "REPLICASET"]))
            .await
            .and_then(answer::text);
        if let Some(Status { sharding }) =
            json.ok().and_then(|json| serde_json::from_str(&json).ok())
        {
            cache().0 = Arc::new(sharding);
        }
        cache().0.clone()
    }

    fn machine_slots(&self) -> MutexGuard<'_, BTreeMap<String, Slot>> {
        let mut slots = self
            .machine_slots
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        if slots.len() > MACHINE_SLOTS_MAX {
            slots.clear();
        }
        slots
    }

    /// Runs independent commands, or one transaction. `send` takes a group, and the indexes of the
    /// requests for it.
    pub(crate) async fn run<W: AsRef<[u8]>, R: AsRef<[W]>, F: Future<Output = Replies>>(
        &self,
        pool: &Pool,
        namespace: &str,
        requests: &[R],
        send: impl Fn(Option<u16>, Vec<usize>) -> F,
    ) -> Replies {
        let is_transaction = requests
            .first()
            .and_then(|args| args.as_ref().first())
            .is_some_and(|name| name.as_ref() == b"MULTI");
        let is_for_machines = requests.iter().all(|args| {
            args.as_ref()
                .first()
                .is_some_and(|name| name.as_ref().starts_with(b"SM."))
        });
        let machine_slot = is_for_machines
            .then(|| self.machine_slots().get(namespace).copied())
            .flatten();
        let mut slots: Vec<Option<Slot>> = requests
            .iter()
            .map(|args| machine_slot.or_else(|| expected_slot(args.as_ref())))
            .collect();
        let mut results: Vec<Option<Result<Value, PoolError>>> = vec![None; requests.len()];
        // A script is never sent again, so it needs the newest map.
        let age_max = if requests
            .iter()
            .any(|args| forward::is_script(args.as_ref()))
        {
            Duration::ZERO
        } else {
            MAP_TTL
        };
        let mut redirects = BTreeMap::new();
        for attempt in 0..REDIRECTS_MAX {
            let map = self
                .map(pool, if attempt == 0 { age_max } else { RETRY_DELAY })
                .await;
            let mut batches = BTreeMap::<Option<u16>, Vec<usize>>::new();
            for index in (0..requests.len()).filter(|index| results[*index].is_none()) {
                let slot = if is_transaction {
                    slots.iter().flatten().next().copied()
                } else {
                    slots[index]
                };
                batches
                    .entry(slot.and_then(|slot| map.destination(slot, &redirects)))
                    .or_default()
                    .push(index);
            }
            if is_transaction
                && attempt > 0
                && slots
                    .iter()
                    .flatten()
                    .any(|slot| !batches.contains_key(&map.destination(*slot, &redirects)))
            {
                return Err(PoolError::Refused(
                    "CROSSSLOT the keys of a transaction belong to different groups".to_owned(),
                ));
            }
            let calls: Vec<F> = batches
                .iter()
                .map(|(group, indexes)| send(*group, indexes.clone()))
                .collect();
            let answers = join_all(calls).await;
            for (indexes, answer) in batches.into_values().zip(answers) {
                let mut answer = answer.map(Vec::into_iter);
                for index in indexes {
                    let result = answer
                        .as_mut()
                        .map_err(|error| error.clone())
                        .and_then(|replies| replies.next().ok_or(PoolError::Lost));
                    match redirect(&result)
                        .filter(|_| !forward::is_script(requests[index].as_ref()))
                    {
                        Some((slot, address)) => {
                            slots[index] = Some(slot);
                            redirects.insert(slot.0, address);
                        }
                        None => results[index] = Some(result),
                    }
                }
            }
            if results.iter().all(Option::is_some) {
                break;
            }
            if is_transaction {
                results.fill(None);
            }
            if attempt > 0 {
                sleep(RETRY_DELAY).await;
            }
        }
        if is_for_machines {
            // A failed group must not keep the requests for other stores from being redirected.
            if results
                .iter()
                .flatten()
                .any(|result| result.as_ref().is_err_and(PoolError::is_transient))
            {
                self.machine_slots().remove(namespace);
            } else if let Some((slot, _)) = redirects.pop_first() {
                self.machine_slots()
                    .insert(namespace.to_owned(), Slot(slot));
            }
        }
        let unrouted = || {
            Err(PoolError::Refused(
                "CLUSTERDOWN the key's group is not known; the request was not executed".to_owned(),
            ))
        };
        combine(
            results
                .into_iter()
                .map(|result| result.unwrap_or_else(unrouted))
                .collect(),
        )
    }
}

/// If only some groups failed, their commands get error replies, since the others have run.
fn combine(results: Vec<Result<Value, PoolError>>) -> Replies {
    if results
        .iter()
        .all(|result| result.is_err() && *result == results[0])
    {
        return results.into_iter().collect();
    }
    let reply = |error| match error {
        PoolError::Refused(why) => Value::Error(why),
        PoolError::Busy | PoolError::Away => Value::Error(format!("CLUSTERDOWN {error}")),
        _ => Value::Error(format!("UNKNOWN {error}")),
    };
    Ok(results
        .into_iter()
        .map(|result| result.unwrap_or_else(reply))
        .collect())
}

fn expected_slot<W: AsRef<[u8]>>(args: &[W]) -> Option<Slot> {
    let arg = |index: usize| args.get(index).map(AsRef::as_ref);
    Some(match arg(0)?.split(|byte| *byte == b'.').next()? {
        b"KV" | b"LEASE" | b"LOCK" | b"ELECTION" => Slot::of(COORDINATION_STORE),
        b"JOB" => Slot::of(&[b"job/", arg(1)?].concat()),
        b"MEMORY" => Slot::of(arg(2)?),
        name if KEY_COMMANDS
            .iter()
            .any(|command| command.as_bytes() == name) =>
        {
            Slot::of(arg(1)?)
        }
        _ if forward::is_script(args) && arg(2)? != b"0" => Slot::of(arg(3)?),
        _ => return None,
    })
}

fn redirect(result: &Result<Value, PoolError>) -> Option<(Slot, String)> {
    let Ok(Value::Error(error)) = result else {
        return None;
    };
    let redirect = Redirect::parse_moved(cause(error))?;
    Some((redirect.slot, redirect.address()))
}
