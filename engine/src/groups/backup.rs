//! Cluster backups. Every leader backs up its own directory, and a manifest then names these
//! backups as one set.
//!
//! The backups follow a restore point, at which `restore` ends each group's log.

use super::control::Control;
use super::operations::Operation;
use super::{Node, read_map, restore_point};
use futures_util::future::join_all;
use persistence::restore_point::RestorePoint;
use replication::{CallError, GroupId, Network};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// A slow command or a periodic restore point can make an attempt fail.
const POINT_ATTEMPTS: usize = 3;
const POINT_RETRY: Duration = Duration::from_secs(1);

/// Work for one node. Its result is a backup ID.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum BackupStep {
    /// Back up this node, which leads the group of this name.
    Group(String),
    /// Write the manifest for these group names and backup IDs, and their restore point. The first
    /// group comes first.
    Manifest(Vec<(String, String)>, RestorePoint),
}

/// Carries out a step. It is called on a thread of its own.
pub type BackupRunner = Arc<dyn Fn(BackupStep) -> Result<String, String> + Send + Sync>;

/// Runs one step at a time.
#[derive(Default)]
pub struct Backups {
    runner: OnceLock<BackupRunner>,
    latest: Mutex<Option<Arc<Job>>>,
}

struct Job {
    id: u64,
    step: BackupStep,
    result: OnceLock<Result<String, String>>,
}

impl Backups {
    /// Enables cluster backups on this node.
    pub fn set_runner(&self, runner: BackupRunner) {
        self.runner.get_or_init(|| runner);
    }

    pub(super) fn is_enabled(&self) -> bool {
        self.runner.get().is_some()
    }

    /// Starts the step of job `id` unless it has started. Returns `None` while it runs.
    pub(super) fn poll(&self, id: u64, step: BackupStep) -> Result<Option<String>, String> {
        let runner = self
            .runner
            .get()
            .ok_or("no backup store is configured; start every node with --backup-to")?
            .clone();
        let mut latest = self.latest.lock().unwrap_or_else(PoisonError::into_inner);
        match &*latest {
            Some(job) if job.id == id && job.step == step => {
                return job.result.get().cloned().transpose();
            }
            Some(job) if job.result.get().is_none() => {
                return Err("another cluster backup is in progress".to_owned());
            }
            _ => {}
        }
        let job = Arc::new(Job {
            id,
            step,
            result: OnceLock::new(),
        });
        let running = job.clone();
        let run = move || {
            let _ = running.result.set(runner(running.step.clone()));
        };
        base::spawn_helper("backup", run).map_err(|error| error.to_string())?;
        *latest = Some(job);
        Ok(None)
    }
}

/// Backs up all groups. `job` is a random number.
pub(crate) async fn create(
    network: &Network,
    node: &dyn Node,
    job: u64,
) -> Result<Value, CallError> {
    // A replica set that is the only group fails here.
    read_map(network).await?;
    if node.replica_set().stream().is_some() {
        return Err(CallError::Refused(
            "a cluster backup is not available with --replication async; back up each group".into(),
        ));
    }
    Control::AwaitCopies
        .send::<()>(network, GroupId::FIRST)
        .await?;
    let (point, groups) = create_point(network, node).await?;
    let backups = groups
        .iter()
        .zip(&point.markers)
        .map(|(group, (name, marker))| {
            let request = Operation::Backup {
                job,
                term: marker.term,
                step: BackupStep::Group(name.clone()),
            };
            async move {
                let backup =
                    back_up_group(network, name, async || request.send(network, *group).await)
                        .await;
                // Otherwise frequent backups would prevent compaction altogether.
                let _ = network.resume(*group, marker.id).await;
                backup
            }
        });
    let backups = join_all(backups)
        .await
        .into_iter()
        .collect::<Result<Vec<_>, _>>()?;
    let request = Operation::Backup {
        job,
        term: point.markers[0].1.term,
        step: BackupStep::Manifest(backups.clone(), point.clone()),
    };
    let id = poll(network, async || {
        request.send(network, GroupId::FIRST).await
    })
    .await?;
    Ok(report(&id, &backups, point.time_ms()))
}

async fn create_point(
    network: &Network,
    node: &dyn Node,
) -> Result<(RestorePoint, Vec<GroupId>), CallError> {
    for _ in 1..POINT_ATTEMPTS {
        match restore_point::create(network, node, true).await {
            Err(CallError::Unavailable(_)) => network.sleep(POINT_RETRY).await,
            outcome => return outcome,
        }
    }
    restore_point::create(network, node, true).await
}

/// A call that starts a step and returns its result, or `None` while it runs.
trait Poll: AsyncFn() -> Result<Option<String>, CallError> {}

impl<F: AsyncFn() -> Result<Option<String>, CallError>> Poll for F {}

/// Returns the group's name and backup ID.
async fn back_up_group(
    network: &Network,
    name: &str,
    call: impl Poll,
) -> Result<(String, String), CallError> {
    match poll(network, call).await {
        Ok(id) => Ok((name.to_owned(), id)),
        Err(error) => Err(CallError::Refused(format!(
            "cannot back up group '{name}': {error}"
        ))),
    }
}

async fn poll(network: &Network, call: impl Poll) -> Result<String, CallError> {
    loop {
        match call().await? {
            Some(id) => return Ok(id),
            None => network.sleep(POLL_INTERVAL).await,
        }
    }
}

fn report(id: &str, backups: &[(String, String)], restore_point_ms: u64) -> Value {
    let groups: Value = backups
        .iter()
        .map(|(name, id)| json!({ "name": name, "backup": id }))
        .collect();
    json!({ "id": id, "groups": groups, "restore_point_ms": restore_point_ms })
}
