//! What the tools that take data back in time share. See [`persistence::timeline`].

use persistence::timeline::Counters;

/// The meaning of `--keep-counters`.
pub(crate) fn counters(keeps_counters: bool) -> Counters {
    if keeps_counters {
        Counters::Keep
    } else {
        Counters::Raise
    }
}

/// Lines for the user.
pub(crate) fn consequences(counters: Counters) -> String {
    let numbers = match counters {
        Counters::Raise => "revisions, fencing tokens and job IDs continue above any issued before",
        Counters::Keep => {
            "warning: with --keep-counters, fencing tokens and job IDs repeat, and watchers can \
             miss changes"
        }
    };
    format!(
        "{numbers}\nany links to other regions and sinks start suspended; see `corewheel region \
         status`\n"
    )
}
