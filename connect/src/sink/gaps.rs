//! Reports the data that the server does not deliver to a sink, and that the table therefore lacks.

use super::describe_key;
use crate::corewheel::cluster::Cluster;
use crate::corewheel::scan;
use crate::error::{Error, Result};

/// The server's change index ignores longer keys.
const KEY_BYTES_MAX: usize = 16 << 10;

#[derive(Default)]
pub(super) struct Gaps {
    has_found_any: bool,
    /// A copy has started, and its check has been put off.
    pub(super) is_check_due: bool,
}

impl Gaps {
    /// Counts the keys that are too long. The server refuses to create one under a sink, so this is
    /// needed only when a copy starts.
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
                self.report(&format!(
                    "{count} keys are not copied, because they are longer than 16 KiB; one is \
                     {example}"
                ));
            }
            // The sink needs this permission for nothing else, so it runs without it.
            (Err(Error::Fatal(cause)), _) => {
                log!(
                    "warning: keys above 16 KiB are not copied, and looking for them needs +scan \
                     ({cause})"
                )
            }
            (Err(error), _) => return Err(error),
        }
        Ok(())
    }

    /// The outcome of a run that has caught up.
    pub(super) fn outcome(&self) -> Result<()> {
        if self.has_found_any {
            Err(Error::Fatal(
                "the table may be incomplete; see the warnings above".into(),
            ))
        } else {
            Ok(())
        }
    }

    fn report(&mut self, warning: &str) {
        log!("warning: {warning}");
        self.has_found_any = true;
    }
}
