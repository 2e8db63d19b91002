//! Reports the data that the server does not deliver to a sink, and that the table therefore lacks.

use super::describe_key;
use crate::corewheel::cluster::Cluster;
use crate::corewheel::resp::Args;
use crate::corewheel::scan;
use crate::error::{Error, Result};
use std::thread::sleep;
use std::time::Duration;

/// The server's change index ignores longer keys.
const KEY_BYTES_MAX: usize = 16 << 10;
/// The server measures a sink's backlog every 100 ms.
const BACKLOG_DELAY: Duration = Duration::from_millis(500);

#[derive(Default)]
pub(super) struct Gaps {
    has_found_any: bool,
}

impl Gaps {
    /// Counts the keys that are too long. The server refuses to create one under a sink, so this is needed only when a copy starts.
    pub(super) fn check_long_keys(&mut self, cluster: &mut Cluster, prefix: &str) -> Result<()> {
        let pattern = scan::prefix_pattern(prefix, KEY_BYTES_MAX + 1);
        let mut count = 0;
        let mut example = None;
        let scanned = scan::keys(cluster, &pattern, |keys| {
            count += keys.len();
            if example.is_none() {
                example = keys.first().map(|key| describe_key(key.bytes()));
            }
            Ok(())
        });
        match (scanned, example) {
            (Ok(()), None) => {}
            (Ok(()), Some(example)) => {
                self.report(&format!("{count} keys are not copied, because they are longer than 16 KiB; one is {example}"));
            }
            // The sink needs this permission for nothing else, so it runs without it.
            (Err(Error::Fatal(cause)), _) => log!("warning: keys above 16 KiB are not copied, and looking for them needs +scan ({cause})"),
            (Err(error), _) => return Err(error),
        }
        Ok(())
    }

    /// Bounds what a flush or swap has discarded. Call it before the page that reports the flush is acknowledged.
    pub(super) fn check_flush(&mut self, cluster: &mut Cluster, sink_name: &str) -> Result<()> {
        sleep(BACKLOG_DELAY);
        let backlog = match Backlog::read(cluster, sink_name) {
            Ok(backlog) => backlog,
            Err(Error::Fatal(cause)) => {
                self.report(&format!("changes that the sink had not read are lost, and counting them needs +region|status ({cause})"));
                return Ok(());
            }
            Err(error) => return Err(error),
        };
        // The backlog also has the changes after the flush, and those of other sinks.
        if backlog.changes > 0 {
            self.report(&format!("up to {} changes that the sink had not read are lost, so rows can be stale or missing", backlog.changes));
        }
        if backlog.copying_partitions > 0 {
            self.report(&format!("the copy of {} partitions was unfinished, so rows can be missing", backlog.copying_partitions));
        }
        Ok(())
    }

    /// The outcome of a run that has caught up.
    pub(super) fn outcome(&self) -> Result<()> {
        if self.has_found_any { Err(Error::Fatal("the table may be incomplete; see the warnings above".into())) } else { Ok(()) }
    }

    fn report(&mut self, warning: &str) {
        log!("warning: {warning}");
        self.has_found_any = true;
    }
}

/// What a sink has yet to acknowledge, in all groups.
struct Backlog {
    changes: u64,
    copying_partitions: u64,
}

impl Backlog {
    fn read(cluster: &mut Cluster, sink_name: &str) -> Result<Backlog> {
        let reply = cluster.owner(0)?.call(&Args::of(&["REGION", "STATUS"]))?;
        let malformed = || Error::Fatal("the reply to REGION STATUS is malformed".into());
        let status: serde_json::Value = serde_json::from_slice(reply.bytes()).map_err(|_| malformed())?;
        let sink = status[0]["sinks"].as_array().into_iter().flatten().find(|sink| sink["name"] == sink_name);
        let sink = sink.ok_or_else(|| Error::Transient(format!("Corewheel has lost the sink {sink_name}")))?;
        let count = |field: &str| sink[field].as_u64().ok_or_else(malformed);
        Ok(Backlog { changes: count("pending")?, copying_partitions: count("copying_partitions")? })
    }
}
