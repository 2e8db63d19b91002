//! Whether each mirror and sink has a running connector, and whether the mirrors are current.

use super::checks::{Finding, Verdict, finding, good};
use super::facts::Facts;
use crate::cluster::{cell, items};
use crate::health::{LOADS_FIX, fails_loads};
use crate::reply::harmless;
use serde_json::Value;

const CHECK: &str = "connectors";
/// The threshold of the alert `CorewheelMirrorBehind`.
const LAG_MS_MAX: u64 = 60_000;

pub(super) fn examine(facts: &Facts) -> impl Iterator<Item = Finding> {
    items(&facts.connectors).iter().filter_map(connector)
}

fn connector(status: &Value) -> Option<Finding> {
    let [kind, name, namespace, state] =
        ["kind", "name", "namespace", "state"].map(|field| harmless(&cell(&status[field])));
    let measured = format!("{kind} {name} of namespace {namespace}: {state}");
    let error = harmless(
        status["error"]
            .as_str()
            .unwrap_or("see the connector's log"),
    );
    let lag_ms = status["lag_ms"].as_u64().unwrap_or(0);
    let rejected_rows = status["rejected_rows"].as_u64().unwrap_or(0);
    let stale = "Its keys no longer follow PostgreSQL, and its slot retains WAL.";
    match &*state {
        _ if fails_loads(status) => {
            let reason = "Commands on its keys that are not in memory fail with TRYAGAIN.";
            finding(CHECK, Verdict::Bad, measured, reason, LOADS_FIX)
        }
        // Dropping it would make its evicted keys look absent.
        "down" if status["read_through"].is_object() => {
            let reason = "This group gets no reads from its connector.";
            let fix = "if the group has partitions, check the connector's log and its database";
            finding(CHECK, Verdict::Advice, measured, reason, fix)
        }
        // A sink that runs with `--once` is down between its runs.
        "down" if kind == "sink" => {
            let reason = "Its table gets no changes, and unsent keys cannot be evicted.";
            let fix = format!("start its connector, or run `SINK DROP {name}`");
            finding(CHECK, Verdict::Advice, measured, reason, fix)
        }
        "down" => {
            let fix =
                format!("start its connector, or run `CONNECTOR DROP {name}` if it is retired");
            finding(CHECK, Verdict::Bad, measured, stale, fix)
        }
        "failed" | "retrying" => finding(CHECK, Verdict::Bad, measured, stale, error),
        _ if lag_ms > LAG_MS_MAX => {
            let measured = format!("{measured}, {} s behind", lag_ms / 1000);
            finding(
                CHECK,
                Verdict::Bad,
                measured,
                "Clients read outdated rows.",
                error,
            )
        }
        _ if rejected_rows > 0 => {
            let measured = format!("{measured}, {rejected_rows} rows set aside");
            let reason = "These rows have no keys: Corewheel rejected them, or the mirror's \
                --where filter failed on them.";
            let fix = "correct the rows or the filter; the connector's log names each cause";
            finding(CHECK, Verdict::Advice, measured, reason, fix)
        }
        _ if status["read_through"]["is_required"] == false => {
            let reason = "With an empty directory, this server would report the table's keys as \
                absent until the connector has reached it.";
            let prefix = harmless(&cell(&status["read_through"]["prefix"]));
            let fix = format!("add {namespace}={prefix} to read-through-prefixes on every node");
            finding(CHECK, Verdict::Advice, measured, reason, fix)
        }
        _ => good(CHECK, measured),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn judges_state_lag_and_rejected_rows() {
        for (status, verdict) in [
            (json!({"state": "streaming", "lag_ms": 500}), Verdict::Good),
            (
                json!({"state": "streaming", "lag_ms": 61_000}),
                Verdict::Bad,
            ),
            (
                json!({"state": "copying", "rejected_rows": 1}),
                Verdict::Advice,
            ),
            (json!({"state": "down", "kind": "mirror"}), Verdict::Bad),
            (json!({"state": "down", "kind": "sink"}), Verdict::Advice),
            (json!({"state": "failed"}), Verdict::Bad),
            (
                json!({"state": "streaming", "read_through": {"is_required": false}}),
                Verdict::Advice,
            ),
        ] {
            assert_eq!(connector(&status).unwrap().verdict, verdict, "{status}");
        }
    }

    #[test]
    fn never_advises_dropping_a_read_through_sink() {
        for (serves_loads, verdict) in [(Some(false), Verdict::Bad), (None, Verdict::Advice)] {
            let read_through = json!({"serves_loads": serves_loads});
            let status = json!({"state": "down", "kind": "sink", "read_through": read_through});
            let found = connector(&status).unwrap();
            assert_eq!(found.verdict, verdict);
            assert!(!found.fix.contains("DROP"), "{}", found.fix);
        }
    }

    #[test]
    fn a_filter_can_be_why_rows_are_set_aside() {
        let found = connector(&json!({"state": "streaming", "rejected_rows": 1})).unwrap();
        assert!(found.reason.contains("--where"), "{}", found.reason);
    }
}
