//! The `unlogged` file, which tells backups that the WAL does not contain every write.

use crate::data_dir::{DataDir, unfinished};
use crate::task::TaskContext;
use config::durability::DurabilityPolicy;

/// A durability policy under which some writes reach the disk only in snapshots. Stored as one
/// line: `SINCE_MS POLICY`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unlogged {
    /// When the policy took effect.
    pub since_ms: u64,
    /// The policy.
    pub policy: DurabilityPolicy,
}

impl Unlogged {
    /// Parses the file's contents.
    pub fn parse(bytes: &[u8]) -> Option<Unlogged> {
        let (since_ms, policy) = std::str::from_utf8(bytes)
            .ok()?
            .lines()
            .next()?
            .split_once(' ')?;
        Some(Unlogged {
            since_ms: since_ms.parse().ok()?,
            policy: policy.parse().ok()?,
        })
    }
}

/// Writes the file, or removes it if there is no such policy.
pub(super) async fn record(ctx: TaskContext, directory: DataDir, policy: Option<DurabilityPolicy>) {
    let path = directory.unlogged();
    let recorded = match policy {
        Some(policy) => {
            ctx.write_file(&path, format!("{} {policy}\n", ctx.now_ms()).as_bytes())
                .await
        }
        None => ctx.unlink_if_present(&path).await,
    };
    if let Err(error) = recorded {
        tracing::warn!("backups may misreport how recent they are: {error}");
        // A leftover would make the next attempt fail too.
        let _ = ctx.unlink(&unfinished(&path)).await;
    }
}
