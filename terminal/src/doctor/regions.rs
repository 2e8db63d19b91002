//! Whether each group keeps its quorum after losing any one region.

use super::checks::{Finding, Verdict, finding, good};
use crate::info::Info;

const CHECK: &str = "regions";

/// One finding for each group that has regions.
pub(super) fn examine(info: &Info) -> Vec<Finding> {
    let groups =
        info.numbered("sharding_group").filter_map(|(_, row)| check(&format!("group {}", row.get("name")?), row.get("voter_regions")?));
    match groups.collect::<Vec<_>>() {
        none if none.is_empty() => Vec::from_iter(info.get("replica_set_voter_regions").and_then(|list| check("the replica set", list))),
        findings => findings,
    }
}

/// `list` has the region of each voter, in order.
fn check(group: &str, list: &str) -> Option<Finding> {
    let voters: Vec<&str> = list.split('+').collect();
    let regions = || voters.chunk_by(|a, b| a == b).map(|same| (same[0], same.len()));
    let counts: Vec<String> = regions().map(|(name, count)| format!("{count} in {name}")).collect();
    let measured = format!("voters of {group}: {}", counts.join(", "));
    let critical: Vec<&str> = regions().filter(|(name, count)| *name != "?" && 2 * count >= voters.len()).map(|(name, _)| name).collect();
    if !critical.is_empty() {
        let reason = format!("Losing {} would lose the quorum and stop writes.", critical.join(" or "));
        finding(CHECK, Verdict::Advice, measured, &reason, "spread the voters over three regions or more, with fewer than half in each")
    } else if voters.contains(&"?") {
        finding(CHECK, Verdict::Advice, measured, "The effect of losing a region is unknown.", "start every node with --region")
    } else {
        good(CHECK, measured)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn half_of_the_voters_in_one_region_is_too_many() {
        for (list, expected) in
            [("a+b+c", ""), ("a+a+b+b+c", ""), ("a+b+b", "Losing b "), ("a+a+b+b", "Losing a or b "), ("?+a+b", "unknown")]
        {
            let [found] = &examine(&Info::parse(&format!("replica_set_voter_regions:{list}")))[..] else { panic!("{list}") };
            assert!(found.reason.contains(expected) && (found.verdict == Verdict::Good) == expected.is_empty(), "{found:?}");
        }
        assert_eq!(examine(&Info::parse("replica_set_voter_regions:\nsharding_group0:name=main")), []);
    }
}
