//! Whether each group keeps its quorum after losing any one region, and whether its links to other
//! regions and its sinks work.

use super::checks::{Finding, Verdict, finding, good};
use super::facts::Facts;
use crate::cluster::{cell, items};
use crate::info::Info;
use crate::reply::harmless;
use serde_json::Value;

const CHECK: &str = "regions";

pub(super) fn examine(facts: &Facts) -> impl Iterator<Item = Finding> {
    let links = items(&facts.namespaces).iter().flat_map(|namespace| {
        items(&namespace["links"])
            .iter()
            .filter_map(|each| link(namespace, each))
    });
    let sinks = items(&facts.namespaces).iter().flat_map(|namespace| {
        items(&namespace["sinks"])
            .iter()
            .filter_map(|each| sink(namespace, each))
    });
    quorums(&facts.info)
        .into_iter()
        .chain(leader_regions(facts))
        .chain(links)
        .chain(sinks)
}

fn sink(namespace: &Value, sink: &Value) -> Option<Finding> {
    let cause = harmless(sink["error"].as_str()?);
    let measured = harmless(&format!(
        "sink {} of namespace {}: suspended",
        cell(&sink["name"]),
        cell(&namespace["namespace"])
    ));
    finding(
        CHECK,
        Verdict::Bad,
        measured,
        "Its table no longer gets changes.",
        &cause,
    )
}

fn link(namespace: &Value, link: &Value) -> Option<Finding> {
    let state = cell(&link["state"]);
    let measured = harmless(&format!(
        "link of namespace {} to {}: {state}",
        cell(&namespace["namespace"]),
        cell(&link["region"])
    ));
    let (verdict, reason) = match &*state {
        "down" => (
            Verdict::Bad,
            "The regions diverge until the link is up, and one is expelled if that takes too long.",
        ),
        "expelled" | "suspended" => (Verdict::Bad, "The regions no longer exchange changes."),
        _ => return good(CHECK, measured),
    };
    finding(CHECK, verdict, measured, reason, "corewheel region status")
}

/// A preferred region without a voter is probably mistyped.
fn leader_regions(facts: &Facts) -> Option<Finding> {
    let voters = facts
        .info
        .get("replica_set_voter_regions")
        .filter(|list| !list.is_empty())?;
    let preferred = facts.config.get("leader-region")?.split(',').map(str::trim);
    let absent = Vec::from_iter(
        preferred
            .filter(|name| !name.is_empty() && voters.split('+').all(|region| region != *name)),
    );
    let measured = (!absent.is_empty()).then(|| {
        format!(
            "leader-region names {}, where this group has no voter",
            absent.join(" and ")
        )
    })?;
    finding(
        CHECK,
        Verdict::Advice,
        measured,
        "Leadership cannot move there.",
        "give all nodes the same --leader-region, with their --region names",
    )
}

/// One finding for each group that has regions.
fn quorums(info: &Info) -> Vec<Finding> {
    let groups = info.numbered("sharding_group").filter_map(|(_, row)| {
        check(
            &format!("group {}", row.get("name")?),
            row.get("voter_regions")?,
        )
    });
    match groups.collect::<Vec<_>>() {
        none if none.is_empty() => Vec::from_iter(
            info.get("replica_set_voter_regions")
                .and_then(|list| check("the replica set", list)),
        ),
        findings => findings,
    }
}

/// `list` has the region of each voter, in order.
fn check(group: &str, list: &str) -> Option<Finding> {
    let voters: Vec<&str> = list.split('+').collect();
    let regions = || {
        voters
            .chunk_by(|a, b| a == b)
            .map(|same| (same[0], same.len()))
    };
    let counts: Vec<String> = regions()
        .map(|(name, count)| format!("{count} in {name}"))
        .collect();
    let measured = format!("voters of {group}: {}", counts.join(", "));
    let critical: Vec<&str> = regions()
        .filter(|(name, count)| *name != "?" && 2 * count >= voters.len())
        .map(|(name, _)| name)
        .collect();
    if !critical.is_empty() {
        let reason = format!(
            "Losing {} would lose the quorum and stop writes.",
            critical.join(" or ")
        );
        let fix = "spread the voters over three regions or more, with fewer than half in each; for \
            a cache, `corewheel region link` suffices";
        finding(CHECK, Verdict::Advice, measured, &reason, fix)
    } else if voters.contains(&"?") {
        finding(
            CHECK,
            Verdict::Advice,
            measured,
            "The effect of losing a region is unknown.",
            "start every node with --region",
        )
    } else {
        good(CHECK, measured)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn half_of_the_voters_in_one_region_is_too_many() {
        for (list, expected) in [
            ("a+b+c", ""),
            ("a+a+b+b+c", ""),
            ("a+b+b", "Losing b "),
            ("a+a+b+b", "Losing a or b "),
            ("?+a+b", "unknown"),
        ] {
            let [found] = &quorums(&Info::parse(&format!("replica_set_voter_regions:{list}")))[..]
            else {
                panic!("{list}")
            };
            assert!(
                found.reason.contains(expected)
                    && (found.verdict == Verdict::Good) == expected.is_empty(),
                "{found:?}"
            );
        }
        assert_eq!(
            quorums(&Info::parse(
                "replica_set_voter_regions:\nsharding_group0:name=main"
            )),
            []
        );
    }

    #[test]
    fn reports_suspended_sinks() {
        let sinks = serde_json::json!([
            { "name": "working", "error": null },
            { "name": "stopped", "error": "restored" }
        ]);
        let facts = Facts {
            namespaces: serde_json::json!([{ "namespace": "0", "sinks": sinks }]),
            ..Facts::default()
        };
        let found = Vec::from_iter(examine(&facts).map(|found| (found.verdict, found.measured)));
        assert_eq!(
            found,
            [(
                Verdict::Bad,
                "sink stopped of namespace 0: suspended".into()
            )]
        );
    }

    #[test]
    fn reports_broken_links_and_unknown_leader_regions() {
        let links = ["up", "copying", "down", "expelled"]
            .map(|state| serde_json::json!({ "region": "us", "state": state }));
        let verdicts = |preferred: &str| {
            let facts = Facts {
                info: Info::parse("replica_set_voter_regions:a+b+c"),
                config: [("leader-region".into(), preferred.into())].into(),
                namespaces: serde_json::json!([{ "namespace": "0", "links": links }]),
                ..Facts::default()
            };
            Vec::from_iter(
                examine(&facts)
                    .filter(|found| found.verdict > Verdict::Good)
                    .map(|found| (found.verdict, found.measured)),
            )
        };
        let broken = [
            (Verdict::Bad, "link of namespace 0 to us: down".into()),
            (Verdict::Bad, "link of namespace 0 to us: expelled".into()),
        ];
        assert_eq!(
            [verdicts(""), verdicts("b,a")],
            [&broken; 2].map(|list| list.to_vec())
        );
        assert_eq!(
            verdicts("bb,a")[0].1,
            "leader-region names bb, where this group has no voter"
        );
    }
}
