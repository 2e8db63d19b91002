//! Tests of the map and the planner.

use super::admin::PlanRequest;
use super::replace::Replacement;
use super::weights::Weights;
use persistence::records::cluster_map::{
    ClusterMap, GROUPS_MAX, GroupState, Move, Planned, View, retained_records,
};
use proptest::prelude::*;
use replication::{GroupId, MemberId, Registration};

fn node(group: &str, member: u64) -> Registration {
    Registration {
        group: group.into(),
        member: MemberId(member),
        address: format!("node{member}:1"),
        can_found: true,
        has_data: false,
    }
}

fn add_group(map: &mut ClusterMap) {
    map.register(&node(&format!("g{}", map.last_group.0 + 1), 1))
        .unwrap();
    map.groups.last_mut().unwrap().state = GroupState::Serving;
}

/// Returns the number of moves.
fn execute(map: &mut ClusterMap, drain: Option<&str>) -> usize {
    execute_weighed(map, drain, &Weights::default())
}

fn execute_weighed(map: &mut ClusterMap, drain: Option<&str>, weights: &Weights) -> usize {
    PlanRequest {
        drain: drain.map(str::to_owned),
        ..PlanRequest::default()
    }
    .apply(map, weights)
    .unwrap();
    let moves = std::mem::take(&mut map.pending);
    moves
        .iter()
        .for_each(|step| map.owners[usize::from(step.partition)] = step.to);
    map.finish_drains();
    map.validate().unwrap();
    moves.len()
}

#[test]
fn growing_moves_the_minimum_and_keeps_all_cores_busy() {
    let mut map = ClusterMap::new(1, "main", Vec::new());
    for count in 2..=16 {
        add_group(&mut map);
        assert_eq!(execute(&mut map, None), 256 / count);
        for (group, core) in map
            .groups
            .iter()
            .flat_map(|group| (0..4).map(|core| (group.id, core)))
        {
            let owned = map
                .partitions_of(group)
                .filter(|partition| partition / 64 == core)
                .count();
            assert!(
                owned.abs_diff(64 / count) <= 2,
                "{count} groups: group {group} has {owned} partitions on core {core}"
            );
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(16))]

    #[test]
    fn any_map_can_be_drained_and_balanced(owners in prop::collection::vec(0..4u16, 256)) {
        let mut map = ClusterMap::new(1, "main", Vec::new());
        (0..5).for_each(|_| add_group(&mut map));
        map.owners = owners.into_iter().map(GroupId).collect();
        let owned = map.partitions_of(GroupId(2)).count();
        prop_assert_eq!(execute(&mut map, Some("g2")), owned);
        prop_assert!(map.group(GroupId(2)).is_none());
        execute(&mut map, None);
        prop_assert!(
            map.groups
                .iter()
                .all(|group| (51..=52).contains(&map.partitions_of(group.id).count()))
        );
        prop_assert_eq!(execute(&mut map, None), 0);
    }
}

fn weights(measures: &[&[f64]]) -> Weights {
    let mut weights = Weights::default();
    measures
        .iter()
        .for_each(|amounts| weights.add("measure", amounts));
    weights
}

/// The largest share of any group, as a multiple of the mean.
fn peak(map: &ClusterMap, amounts: &[f64]) -> f64 {
    let totals = map.groups.iter().map(|group| {
        map.partitions_of(group.id)
            .map(|partition| amounts[usize::from(partition)])
            .sum()
    });
    totals.fold(0.0, f64::max) * map.groups.len() as f64 / amounts.iter().sum::<f64>()
}

#[test]
fn plans_balance_size_and_load_and_are_stable() {
    // Equal counts would put all the large partitions in one group, and all the busy ones in the
    // other.
    let mut map = ClusterMap::new(1, "main", Vec::new());
    add_group(&mut map);
    let mut even = map.clone();
    execute(&mut even, None);
    let skewed = |group| {
        (0..256)
            .map(|at| {
                if at < 32 && even.owners[at] == GroupId(group) {
                    50.0
                } else {
                    1.0
                }
            })
            .collect::<Vec<_>>()
    };
    let sizes = skewed(0);
    let loads = skewed(1);
    assert!(peak(&even, &sizes) > 1.7 && peak(&even, &loads) > 1.7);
    let weights = weights(&[&sizes, &loads]);
    for _ in 0..3 {
        execute_weighed(&mut map, None, &weights);
        assert!(
            peak(&map, &sizes) <= 1.2 && peak(&map, &loads) <= 1.2,
            "{} groups",
            map.groups.len()
        );
        assert_eq!(execute_weighed(&mut map, None, &weights), 0);
        add_group(&mut map);
    }
    let owned = map.partitions_of(GroupId(1)).count();
    assert_eq!(execute_weighed(&mut map, Some("g1"), &weights), owned);
}

#[test]
fn small_differences_keep_equal_counts_and_a_dominant_partition_gets_its_own_group() {
    let mut map = ClusterMap::new(1, "main", Vec::new());
    add_group(&mut map);
    let mut amounts: Vec<f64> = (0..256).map(|at| f64::from(10 + at % 7)).collect();
    assert_eq!(execute_weighed(&mut map, None, &weights(&[&amounts])), 128);
    amounts[5] = 10_000.0;
    execute_weighed(&mut map, None, &weights(&[&amounts]));
    assert_eq!(map.partitions_of(map.owners[5]).count(), 1);
    assert_eq!(execute_weighed(&mut map, None, &weights(&[&amounts])), 0);
}

#[test]
fn a_replacement_takes_the_name_partitions_and_move_of_the_lost_group() {
    let mut map = ClusterMap::new(1, "main", Vec::new());
    add_group(&mut map);
    execute(&mut map, None);
    let lost = GroupId(1);
    let new = GroupId(2);
    let partition = map.partitions_of(GroupId::FIRST).next().unwrap();
    map.active = vec![Move {
        partition,
        from: GroupId::FIRST,
        to: lost,
        epoch: 1,
    }];
    map.pending = vec![Planned {
        partition,
        to: lost,
    }];
    let request = |group: &str| Replacement {
        group: group.into(),
        member: 9,
        address: "new:1".into(),
        has_data: true,
        is_confirmed: true,
    };
    assert!(request("main").lost_group(&map).is_err() && request("g9").lost_group(&map).is_err());
    assert_eq!(request("g1").lost_group(&map), Ok(lost));
    assert_eq!(
        request("g1").apply(&mut map, lost).unwrap()["partitions"]
            .as_array()
            .unwrap()
            .len(),
        128
    );
    map.validate().unwrap();
    assert!(map.was_removed(lost) && !map.was_removed(GroupId(3)) && map.pending.is_empty());
    assert_eq!(
        (map.partitions_of(new).count(), map.active[0].to),
        (128, new)
    );
    assert!(request("g1").lost_group(&map).is_err());
    assert!(
        map.register(&Registration {
            has_data: true,
            ..node("g1", 9)
        })
        .unwrap()
        .is_founder
    );
    assert!(!map.register(&node("g1", 10)).unwrap().is_founder);
}

#[test]
fn one_node_founds_a_group_and_its_number_is_not_reused() {
    let mut map = ClusterMap::new(1, "main", Vec::new());
    let founders = [1, 2, 1].map(|member| map.register(&node("b", member)).unwrap().is_founder);
    assert_eq!(founders, [true, false, true]);
    execute(&mut map, Some("b"));
    assert!(
        map.register(&Registration {
            can_found: false,
            ..node("b", 1)
        })
        .is_err()
    );
    assert!(
        map.register(&Registration {
            has_data: true,
            ..node("b", 3)
        })
        .is_err()
    );
    assert!(
        ["", "../b", "-b", "é"]
            .iter()
            .all(|name| map.register(&node(name, 3)).is_err())
    );
    assert_eq!(
        map.register(&node("b", 3)).unwrap().directory.own,
        GroupId(2)
    );
    (2..GROUPS_MAX).for_each(|_| add_group(&mut map));
    assert!(map.register(&node("more", 4)).is_err());
}

#[test]
fn version_1_records_open_and_a_restore_detaches_them() {
    let group = r#"{"id":0,"name":"main","peers":["a:1"],"state":"serving","founder":null,"is_draining":false}"#;
    let moves = r#""pending":[],"active":[],"bytes_per_second":0,"planned":0,"error":null"#;
    let map = format!(
        "\x01{{\"id\":7,\"epoch\":0,\"groups\":[{group}],\"last_group\":0,\"owners\":{:?},\
         {moves}}}",
        [0; 256]
    );
    let records = [
        ("cluster/map".into(), map.into()),
        ("cluster/self".into(), b"\x010".into()),
    ]
    .into();
    assert_eq!(
        View::read(&records).unwrap().unwrap().map,
        ClusterMap::new(7, "main", vec!["a:1".into()])
    );
    assert_eq!(retained_records(&records, true), records);
    let restored = View::read(&retained_records(&records, false))
        .unwrap()
        .unwrap()
        .map;
    assert!(restored.id == 0 && restored.groups[0].peers.is_empty());
}
