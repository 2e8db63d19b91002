//! Runs `corewheel backup` for HTTP clients. Only the server's configuration chooses the store.
//!
//! A backup is slow and CPU-bound, so it runs in a subprocess. At most one backup or verification
//! and one listing run at a time. Subprocesses are killed with the gateway; an interrupted backup
//! is never listed.

use crate::answer;
use crate::caller::Caller;
use crate::pool::{Pool, PoolError};
use serde::{Deserialize, Serialize};
use std::process::Stdio;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::process::Command;
use tokio::sync::Semaphore;
use tokio::time::timeout;
use utoipa::ToSchema;
use wire::Code;

/// Timeout for listing a store.
const LIST_WITHIN: Duration = Duration::from_secs(30);

/// Timeout for a backup or verification.
const WORK_WITHIN: Duration = Duration::from_secs(24 * 3600);

/// How long a client waits before it gets 202. Shorter than the request timeout.
const ANSWER_WITHIN: Duration = Duration::from_secs(45);

/// Source directory and destination of backups.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Source {
    /// The server's directory.
    pub dir: String,
    /// The store, as `corewheel backup` takes it.
    pub store: String,
}

/// A backup, as reported by `corewheel backup --json`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub(crate) struct Backup {
    /// Backup ID. IDs sort chronologically.
    pub(crate) id: String,
    /// Identity of the server that was backed up. Empty for a cluster backup.
    node: String,
    /// The groups of a cluster backup.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    groups: Option<Vec<String>>,
    /// Whether this is a full backup, independent of all others.
    is_full: bool,
    /// Start time, in Unix milliseconds.
    created_ms: u64,
    /// The backup contains every write acknowledged up to this time.
    until_ms: u64,
    files: u64,
    /// Total size of the files; `stored_bytes` is their size in the store.
    bytes: u64,
    stored_bytes: u64,
    /// Number of corrupt files. Present only after verification.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    files_damaged: Option<u64>,
}

/// A failed backup request.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum BackupError {
    /// No store is configured.
    NoStore,
    /// A backup or verification is in progress.
    UnderWay,
    /// The subprocess's last error message.
    Failed(String),
    /// The server's `NOPERM` reply to a cluster backup.
    Denied(PoolError),
}

/// The backups that a job reports, and its last error.
type Report = Result<(Vec<Backup>, Option<String>), BackupError>;

/// Runs backup subprocesses and limits their concurrency.
pub(crate) struct Backups {
    source: Option<Source>,
    work: Arc<Semaphore>,
    lists: Semaphore,
    /// Error from the last backup or verification, if it failed.
    failure: Mutex<Option<String>>,
}

impl Backups {
    pub(crate) fn new(source: Option<Source>) -> Arc<Backups> {
        Arc::new(Backups {
            source,
            work: Arc::new(Semaphore::new(1)),
            lists: Semaphore::new(1),
            failure: Mutex::default(),
        })
    }

    /// Whether a backup or verification is in progress.
    pub(crate) fn is_under_way(&self) -> bool {
        self.work.available_permits() == 0
    }

    /// Error from the last backup or verification, if it failed.
    pub(crate) fn failure(&self) -> Option<String> {
        self.failure
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .clone()
    }

    /// Lists readable backups, oldest first, with an error message if some are unreadable.
    pub(crate) async fn list(&self) -> Report {
        let source = self.source.as_ref().ok_or(BackupError::NoStore)?;
        let _permit = self.lists.acquire().await;
        run(&["list", "--from", &source.store], LIST_WITHIN).await
    }

    /// Creates a backup. Returns `None` if it is still running after [`ANSWER_WITHIN`].
    pub(crate) async fn create(self: &Arc<Self>) -> Result<Option<Backup>, BackupError> {
        let Source { dir, store } = self.source.clone().ok_or(BackupError::NoStore)?;
        self.begin("create", async move {
            run(&["create", "--dir", &dir, "--to", &store], WORK_WITHIN).await
        })
        .await
    }

    /// Like [`Self::create`], for all groups of a sharded cluster.
    pub(crate) async fn create_for_cluster(
        self: &Arc<Self>,
        pool: Pool,
        caller: Caller,
    ) -> Result<Option<Backup>, BackupError> {
        self.source.as_ref().ok_or(BackupError::NoStore)?;
        let all = self.clone();
        let job = async move {
            let id = back_up_cluster(&pool, &caller).await?;
            let (listed, _) = all.list().await?;
            let missing = || {
                BackupError::Failed(format!(
                    "cluster backup {id} is not in this node's store; all nodes must share one"
                ))
            };
            let backup = listed
                .into_iter()
                .find(|backup| backup.id == id)
                .ok_or_else(missing)?;
            Ok((vec![backup], None))
        };
        self.begin("create", job).await
    }

    /// Verifies a backup; `id` must come from [`Self::list`]. Returns `None` if it is still
    /// running.
    pub(crate) async fn verify(self: &Arc<Self>, id: &str) -> Result<Option<Backup>, BackupError> {
        let Source { store, .. } = self.source.clone().ok_or(BackupError::NoStore)?;
        let id = id.to_owned();
        // A trial restore would compete with the server for memory.
        let job = async move {
            run(
                &[
                    "verify",
                    "--checksums-only",
                    "--from",
                    &store,
                    "--backup",
                    &id,
                ],
                WORK_WITHIN,
            )
            .await
        };
        self.begin("verify", job).await
    }

    /// Starts a job that continues even if the client disconnects.
    async fn begin(
        self: &Arc<Self>,
        action: &'static str,
        job: impl Future<Output = Report> + Send + 'static,
    ) -> Result<Option<Backup>, BackupError> {
        let place = self
            .work
            .clone()
            .try_acquire_owned()
            .map_err(|_| BackupError::UnderWay)?;
        let all = self.clone();
        let work = tokio::spawn(async move {
            let done = job.await;
            let failure = match &done {
                Ok((_, failure)) => failure.clone(),
                Err(BackupError::Failed(why)) => Some(why.clone()),
                Err(_) => None,
            };
            if let Some(why) = &failure {
                tracing::warn!("backup {action}: {why}");
            }
            *all.failure.lock().unwrap_or_else(PoisonError::into_inner) = failure;
            drop(place);
            done
        });
        match timeout(ANSWER_WITHIN, work).await {
            Ok(Ok(done)) => done.map(|(mut backups, _)| backups.pop()),
            Ok(Err(_)) => Err(BackupError::Failed(
                "the backup task was interrupted".to_owned(),
            )),
            Err(_) => Ok(None),
        }
    }
}

/// Returns the backup's ID.
async fn back_up_cluster(pool: &Pool, caller: &Caller) -> Result<String, BackupError> {
    #[derive(Deserialize)]
    struct Created {
        id: String,
    }
    let json = match pool
        .ask_blocking(&caller.renewed(WORK_WITHIN), &["REPLICASET", "BACKUP"])
        .await
        .and_then(answer::text)
    {
        Ok(json) => json,
        Err(error) if error.server_code() == Code::NoPerm => {
            return Err(BackupError::Denied(error));
        }
        Err(error) => return Err(BackupError::Failed(error.to_string())),
    };
    let created: Created = serde_json::from_str(&json)
        .map_err(|error| BackupError::Failed(format!("invalid backup report: {error}")))?;
    Ok(created.id)
}

/// Runs `corewheel backup` and returns its results and last error. A failure without results is an
/// error.
async fn run(args: &[&str], within: Duration) -> Report {
    let mut command = Command::new("/proc/self/exe");
    command
        .arg0("corewheel")
        .arg("backup")
        .args(args)
        .arg("--json")
        .stdin(Stdio::null())
        .kill_on_drop(true);
    let output = match timeout(within, command.output()).await {
        Ok(Ok(output)) => output,
        Ok(Err(error)) => {
            return Err(BackupError::Failed(format!(
                "cannot start the backup process: {error}"
            )));
        }
        Err(_) => {
            return Err(BackupError::Failed(format!(
                "the backup process timed out after {} s",
                within.as_secs()
            )));
        }
    };
    read(&output.stdout, &output.stderr, output.status.success())
}

fn read(stdout: &[u8], stderr: &[u8], has_succeeded: bool) -> Report {
    let lines = stdout
        .split(|byte| *byte == b'\n')
        .filter(|line| !line.is_empty());
    let backups = lines
        .map(serde_json::from_slice)
        .collect::<Result<Vec<Backup>, _>>();
    let backups = backups.map_err(|error| {
        BackupError::Failed(format!("invalid output from the backup process: {error}"))
    })?;
    if has_succeeded {
        return Ok((backups, None));
    }
    let stderr = String::from_utf8_lossy(stderr);
    let last = stderr
        .lines()
        .last()
        .unwrap_or("the backup process was killed")
        .trim_start_matches("corewheel: ")
        .to_owned();
    if backups.is_empty() {
        Err(BackupError::Failed(last))
    } else {
        Ok((backups, Some(last)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LINE: &[u8] = br#"{"id":"a","node":"b","is_full":true,"created_ms":1,"until_ms":2,"files":3,"bytes":4,"stored_bytes":5}"#;

    #[test]
    fn results_are_kept_when_the_process_fails() {
        let [one] = &read(LINE, b"", true).unwrap().0[..] else {
            panic!("one line is one backup")
        };
        assert_eq!(
            (one.id.as_str(), one.stored_bytes, one.files_damaged),
            ("a", 5, None)
        );
        let (some, why) = read(
            &[LINE, b"\n", LINE, b"\n"].concat(),
            b"first\ncorewheel: 1 of 3 cannot be read\n",
            false,
        )
        .unwrap();
        assert_eq!(
            (some.len(), why.as_deref()),
            (2, Some("1 of 3 cannot be read"))
        );
        assert_eq!(read(b"", b"", true), Ok((vec![], None)));
        assert_eq!(
            read(b"", b"corewheel: no room\n", false),
            Err(BackupError::Failed("no room".to_owned()))
        );
        std::assert_matches!(read(b"{}", b"", true), Err(BackupError::Failed(_)));
    }
}
