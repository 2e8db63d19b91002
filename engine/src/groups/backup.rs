//! Cluster backups. Every leader backs up its own directory, and a manifest then names these backups as one set.
//!
//! The manifest is written only if the map did not change meanwhile, so each partition is in exactly one of them.

use super::control::Control;
use super::read_map;
use futures_util::future::join_all;
use replication::{CallError, GroupId, Network};
use serde_json::{Value, json};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Work for one node. Its result is a backup ID.
#[derive(Clone, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub enum BackupStep {
    /// Back up this node, which leads the group of this name.
    Group(String),
    /// Write the manifest for these group names and backup IDs. The first group comes first.
    Manifest(Vec<(String, String)>),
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

    /// Starts the step of job `id` unless it has started. Returns `None` while it runs.
    pub(super) fn poll(&self, id: u64, step: BackupStep) -> Result<Option<String>, String> {
        let runner = self.runner.get().ok_or("no backup store is configured; start every node with --backup-to")?.clone();
        let mut latest = self.latest.lock().unwrap_or_else(PoisonError::into_inner);
        match &*latest {
            Some(job) if job.id == id && job.step == step => return job.result.get().cloned().transpose(),
            Some(job) if job.result.get().is_none() => return Err("another cluster backup is in progress".to_owned()),
            _ => {}
        }
        let job = Arc::new(Job { id, step, result: OnceLock::new() });
        let running = job.clone();
        let run = move || drop(running.result.set(runner(running.step.clone())));
        std::thread::Builder::new().name("backup".to_owned()).spawn(run).map_err(|error| error.to_string())?;
        *latest = Some(job);
        Ok(None)
    }
}

/// Backs up all groups. `job` is a random number.
pub(crate) async fn create(network: &Network, job: u64) -> Result<Value, CallError> {
    let map = read_map(network).await?;
    if map.is_moving() {
        return Err(CallError::Refused("partitions are moving; wait until they have, or cancel the plan".to_owned()));
    }
    Control::AwaitCopies.send::<()>(network, GroupId::FIRST).await?;
    let backups = map.groups.iter().map(|group| async {
        match run(network, group.id, job, map.epoch, BackupStep::Group(group.name.clone())).await {
            Ok(id) => Ok((group.name.clone(), id)),
            Err(error) => Err(CallError::Refused(format!("cannot back up group '{}': {error}", group.name))),
        }
    });
    let backups = join_all(backups).await.into_iter().collect::<Result<Vec<_>, _>>()?;
    let groups: Value = backups.iter().map(|(name, id)| json!({ "name": name, "backup": id })).collect();
    let id = run(network, GroupId::FIRST, job, map.epoch, BackupStep::Manifest(backups)).await?;
    Ok(json!({ "id": id, "groups": groups }))
}

async fn run(network: &Network, group: GroupId, job: u64, epoch: u64, step: BackupStep) -> Result<String, CallError> {
    loop {
        let request = Control::Backup { job, epoch, step: step.clone() };
        match request.send(network, group).await? {
            Some(id) => return Ok(id),
            None => network.sleep(POLL_INTERVAL).await,
        }
    }
}
