//! Seeded comparisons with simple models. Nodes, chunks and compaction slices are tiny in these
//! builds.

use crate::mvcc::Table;
use crate::testing::{Harness, Rng};
use crate::transaction::{Op, Transaction};
use crate::tree::Tree;
use crate::*;
use std::collections::BTreeMap;

fn random_key(rng: &mut Rng, len_max: usize) -> Vec<u8> {
    (0..rng.below(len_max + 1))
        .map(|_| rng.pick(&[0, 1, 2, 0xfe, 0xff]))
        .collect()
}

fn random_range(rng: &mut Rng) -> KeyRange {
    match rng.below(4) {
        0 => KeyRange::key(&random_key(rng, 2)),
        1 => KeyRange::prefix(&random_key(rng, 2)),
        _ => KeyRange {
            start: random_key(rng, 3),
            end: (rng.below(4) > 0).then(|| random_key(rng, 3)),
        },
    }
}

#[test]
fn tree_matches_a_btree_map_and_clones_are_isolated() {
    for seed in 0..8 {
        let mut rng = Rng::new(seed);
        let mut tree = Tree::default();
        let mut model = BTreeMap::new();
        let mut clones = Vec::new();
        for step in 0..4000 {
            let key = random_key(&mut rng, 4);
            let inserts = rng.below(10) < if step / 1000 % 2 == 0 { 8 } else { 1 };
            let value = inserts.then(|| vec![step as u8; rng.pick(&[0, 3, 9, 20, 40, 900])]);
            let old = tree.set(&key, value.as_deref());
            assert_eq!(
                tree.get(&key).map(|row| row.1),
                value.as_deref(),
                "seed {seed}"
            );
            assert_eq!(
                old,
                if let Some(value) = value {
                    model.insert(key, value)
                } else {
                    model.remove(&key)
                },
                "seed {seed}"
            );
            if step % 100 == 0 {
                clones.push((tree.clone(), model.clone()));
            }
        }
        model.keys().for_each(|key| _ = tree.set(key, None));
        assert_eq!((tree.len(), tree.bytes(), tree.digest()), (0, 0, 0));
        for (tree, model) in clones {
            for range in [KeyRange::ALL, random_range(&mut rng)] {
                let expected = || {
                    model
                        .iter()
                        .filter(|(key, _)| range.contains(key))
                        .map(|(key, value)| (&key[..], &value[..]))
                };
                assert!(
                    tree.range(&range).eq(expected())
                        && tree.range(&range).rev().eq(expected().rev()),
                    "seed {seed}"
                );
                assert_eq!(
                    (tree.range(&range).len(), tree.range(&range).nth(7)),
                    (expected().count(), expected().nth(7))
                );
            }
        }
    }
}

#[test]
fn bulk_changes_to_a_tree_equal_single_ones() {
    let mut rng = Rng::new(1);
    let mut bulk = Tree::default();
    let mut single = Tree::default();
    for step in 0..1500 {
        let prefix = random_key(&mut rng, 3);
        let value = vec![step as u8; rng.pick(&[0, 3, 9, 40, 900])];
        let mut keys: Vec<_> = (0..rng.below(40))
            .map(|_| [&prefix[..], &random_key(&mut rng, 3)].concat())
            .collect();
        if step % 4 > 0 {
            keys.sort();
        }
        if step % 3 == 0 {
            keys.iter()
                .for_each(|key| bulk.put_last(key, &[&value[..], key].concat()));
        } else {
            bulk.extend(keys.iter().map(|key| (key, [&value[..], key])));
        }
        keys.iter()
            .for_each(|key| _ = single.set(key, Some(&[&value[..], key].concat())));
        assert!(
            keys.iter()
                .all(|key| bulk.get(key) == single.get(key) && bulk.rank(key) == single.rank(key))
        );
        if step % 20 == 0 {
            let count = rng.below(single.len() + 1);
            let removed = bulk.remove_first(count);
            assert!(removed.iter().eq(single.iter().take(count)));
            removed
                .iter()
                .for_each(|(key, _)| _ = single.set(key, None));
        }
        if step % 7 == 0 {
            let range = random_key(&mut rng, 4)..=random_key(&mut rng, 4);
            bulk.remove_range(range.start(), range.end());
            single
                .clone()
                .iter()
                .filter(|(key, _)| range.contains(&key.to_vec()))
                .for_each(|(key, _)| _ = single.set(key, None));
        }
        assert!(bulk.iter().eq(single.iter()));
        assert_eq!(
            (bulk.bytes(), bulk.digest()),
            (single.bytes(), single.digest())
        );
    }
}

#[test]
fn batched_operations_equal_single_ones_and_roll_back() {
    let mut rng = Rng::new(1);
    let mut store = Store::default();
    for step in 0..400 {
        let mut keys: Vec<_> = (0..rng.below(60))
            .map(|_| [vec![(step / 3) as u8], random_key(&mut rng, 4)].concat())
            .collect();
        if step % 4 > 0 {
            keys.sort();
            keys.dedup();
        }
        let ops = keys.iter().map(|key| match rng.below(20) {
            0 => Op::Delete(key),
            1 => Op::EndRevision,
            choice => Op::Put {
                key,
                value: key,
                tag: (choice == 2).into(),
            },
        });
        let ops: Vec<_> = ops
            .chain([
                Op::Compact(store.revision().saturating_sub(5)),
                Op::Purge(step % 100 * 1024),
            ])
            .collect();
        let [mut batched, mut undone] = [store.clone(), store.clone()];
        let mut transactions = [&mut batched, &mut undone].map(Transaction::begin);
        transactions
            .iter_mut()
            .for_each(|transaction| transaction.apply_all(&ops));
        let [committing, failing] = transactions;
        committing.commit(step);
        failing.roll_back();
        assert_eq!(undone.digest(), store.digest());
        let mut single = Transaction::begin(&mut store);
        ops.iter().for_each(|op| single.apply(*op));
        single.commit(step);
        assert_eq!(batched.digest(), store.digest());
    }
    // Members of different releases must reach the same state. This is the digest that format
    // version 3 computes.
    assert_eq!(store.digest(), 6_728_428_783_752_589_701);
}

#[test]
fn every_key_of_a_range_has_its_common_prefix() {
    let mut rng = Rng::new(1);
    for _ in 0..20_000 {
        let range = random_range(&mut rng);
        let key = random_key(&mut rng, 4);
        assert!(
            !range.contains(&key) || key.starts_with(range.common_prefix()),
            "{range:?} {key:?}"
        );
        assert_eq!(KeyRange::prefix(&key).common_prefix(), key);
    }
}

/// Runs each argument pair as one operation.
fn edit(ctx: &mut Context<'_>, args: &mut Args<'_>) -> Result<Value> {
    args.bytes("name")?;
    while !args.is_empty() {
        match args.text("operation")? {
            "put" => ctx.put(args.bytes("key")?, &ctx.next_revision().to_be_bytes(), 0)?,
            "delete" => _ = ctx.delete(args.bytes("key")?),
            "row" => ctx.put_row(args.bytes("key")?, b"row")?,
            "timer" => ctx.set_deadline(args.bytes("id")?, ctx.now() + 10)?,
            "compact" => ctx.compact(args.unsigned("revision")?)?,
            "destroy" => ctx.destroy(),
            _ => return Err(Error::syntax("failed")),
        }
    }
    *ctx.cache::<u64>() += 1;
    Ok((*ctx.cache::<u64>()).into())
}

const SERVICE: Service = Service::new(
    "test",
    &[
        Command::write("edit", -2, edit).scope(Scope::Named),
        Command::read("list", 1, |ctx, _| Ok(array![ctx.name(), ctx.stats().keys]))
            .scope(Scope::Each),
    ],
)
.on_deadline(|ctx, id| {
    ctx.put(id, b"", 0)
        .and(ctx.row(id).map(drop).ok_or(Error::syntax("not yet")))
});

/// Key to creation revision, modification revision and version.
type State = BTreeMap<Vec<u8>, (u64, u64, u64)>;

fn execute(stores: &mut Stores, args: &[Vec<u8>], now: u64) -> bool {
    let args: Vec<&[u8]> = std::iter::once(&b"a"[..])
        .chain(args.iter().map(Vec::as_slice))
        .collect();
    stores
        .execute(
            &SERVICE,
            &SERVICE.commands[0],
            0,
            &args,
            now,
            &Attempt::default(),
        )
        .is_ok()
}

/// Runs a random transaction, which sometimes fails at its end. `states` is indexed by revision.
fn random_transaction(rng: &mut Rng, stores: &mut Stores, states: &mut Vec<State>) {
    let revision = states.len() as u64;
    let before = &states[states.len() - 1];
    let mut state = before.clone();
    let mut args = vec![b"row".to_vec(), random_key(rng, 2)];
    let mut wrote = false;
    for _ in 0..rng.below(6) {
        let key = random_key(rng, 2);
        let operation = rng.pick(&["put", "delete"]);
        if operation == "put" {
            state.insert(
                key.clone(),
                before
                    .get(&key)
                    .map_or((revision, revision, 1), |old| (old.0, revision, old.2 + 1)),
            );
        }
        wrote |= operation == "put" || state.remove(&key).is_some();
        args.extend([operation.into(), key]);
    }
    let fails = revision > 2 && rng.below(5) == 0;
    if fails {
        args.extend(["timer", "t", "fail"].map(Vec::from));
    }
    assert_eq!(execute(stores, &args, revision * 10), !fails);
    if wrote && !fails {
        states.push(state);
    }
}

fn check_revision(store: &Store, states: &[State], revision: u64, range: &KeyRange) {
    let before = &states[revision as usize - 1];
    let state = &states[revision as usize];
    let mut found = Vec::new();
    let scanned = store.scan_at(range, revision, |key, entry| {
        assert!(entry.is_none_or(|entry| entry.value == entry.mod_revision.to_be_bytes()));
        found.extend(entry.map(|entry| {
            (
                key.to_vec(),
                (entry.create_revision, entry.mod_revision, entry.version),
            )
        }));
        true
    });
    if revision < store.compacted() {
        return assert_eq!(scanned.unwrap_err().code, "COMPACTED");
    }
    assert_eq!(
        found,
        state
            .clone()
            .into_iter()
            .filter(|(key, _)| range.contains(key))
            .collect::<Vec<_>>()
    );
    assert!(
        store
            .count_by_changes(range, revision)
            .is_none_or(|count| count == found.len())
    );
    let changes = store
        .changes(revision)
        .unwrap()
        .take_while(|change| change.revision == revision);
    let differing = before
        .keys()
        .chain(state.keys())
        .filter(|key| before.get(*key) != state.get(*key));
    assert_eq!(
        changes
            .map(|change| (
                change.key,
                (
                    change.kind != ChangeKind::Create,
                    change.kind != ChangeKind::Delete
                )
            ))
            .collect::<BTreeMap<_, _>>(),
        differing
            .map(|key| (
                &key[..],
                (before.contains_key(key), state.contains_key(key))
            ))
            .collect()
    );
    assert_eq!(
        &states[store.revision_at(revision * 10 + 5) as usize],
        state
    );
}

#[test]
fn history_matches_a_copy_per_revision_and_survives_snapshot_plus_log() {
    for seed in 0..20 {
        println!("seed {seed}");
        let mut rng = Rng::new(seed);
        let mut stores = Stores::new(&[SERVICE]);
        let mut states = vec![State::new(); 2];
        let mut snapshot = stores.snapshot(|_| true);
        let mut log = Vec::new();
        for step in 0..300 {
            let recent = (states.len() - 1).saturating_sub(rng.below(20)).max(1) as u64;
            match rng.below(30) {
                0 if step > 0 => {
                    _ = execute(
                        &mut stores,
                        &["compact".into(), recent.to_string().into()],
                        0,
                    )
                }
                1..5 if step > 0 => stores.maintain(0),
                _ => random_transaction(&mut rng, &mut stores, &mut states),
            }
            log.extend_from_slice(stores.effects());
            check_revision(
                stores.iter().next().unwrap().1,
                &states,
                recent,
                &random_range(&mut rng),
            );
            if step == 200 {
                snapshot = stores.snapshot(|_| true);
                log = Vec::new();
            }
        }
        let mut recovered = Stores::new(&[SERVICE]);
        snapshot.for_each(|(id, chunk)| recovered.load(&id, &chunk).unwrap());
        log.iter()
            .for_each(|(id, effects)| recovered.replay(id, effects).unwrap());
        assert_eq!(
            (recovered.digest(|_| true), recovered.bytes()),
            (stores.digest(|_| true), stores.bytes())
        );

        execute(
            &mut stores,
            &["compact".into(), (states.len() - 1).to_string().into()],
            0,
        );
        while stores.due().is_some() {
            stores.maintain(0);
        }
        let (_, store) = stores.iter().next().unwrap();
        assert_eq!(
            (store.table(Table::History).len(), store.stats().changes),
            (0, store.changes(store.revision()).unwrap().len())
        );
    }
}

#[test]
fn damaged_data_never_panics_and_a_damaged_snapshot_is_rejected() {
    let mut rng = Rng::new(1);
    let mut stores = Stores::new(&[SERVICE]);
    let mut states = vec![State::new(); 2];
    let mut log = Vec::new();
    for _ in 0..10 {
        random_transaction(&mut rng, &mut stores, &mut states);
        log.extend_from_slice(stores.effects());
    }
    let chunks: Vec<_> = stores.snapshot(|_| true).collect();
    let mut damage = |items: &[(StoreId, Vec<u8>)]| {
        let mut copy = items.to_vec();
        let bytes = &mut copy[rng.below(items.len())].1;
        let index = rng.below(bytes.len());
        bytes[index] ^= 1 << rng.below(8);
        copy
    };
    for _ in 0..500 {
        let mut target = Stores::new(&[SERVICE]);
        let loaded = damage(&chunks)
            .iter()
            .try_for_each(|(id, chunk)| target.load(id, chunk));
        assert!(loaded.is_err() || target.digest(|_| true) == stores.digest(|_| true));
        target.clear();
        for (id, effects) in damage(&log) {
            let before = target.digest(|_| true);
            assert!(target.replay(&id, &effects).is_ok() || target.digest(|_| true) == before);
        }
    }
}

#[test]
fn named_stores_are_listed_and_destroyed() {
    let mut host = Harness::new(&SERVICE);
    for line in [
        "edit b put x put y",
        "edit a put x",
        "edit unwritten",
        "edit failed put x fail",
    ] {
        host.run(line);
    }
    assert_eq!(host.run("list"), "[[a 1] [b 2]]");
    host.run("edit a destroy");
    host.run("edit b destroy");
    assert_eq!(
        (host.run("list").as_str(), host.stores().bytes()),
        ("[]", 0)
    );
}

#[test]
fn a_rollback_or_restart_resets_the_cache() {
    let mut host = Harness::new(&SERVICE);
    assert_eq!(
        ["edit a put x", "edit a", "edit a put y fail", "edit a"].map(|line| host.run(line)),
        ["1", "2", "ERR failed", "1"]
    );
    host.restart();
    assert_eq!(host.run("edit a"), "1");
}

#[test]
fn a_failed_deadline_hook_is_rolled_back_and_retried() {
    let mut host = Harness::new(&SERVICE);
    host.run("edit a timer t");
    host.advance(1009);
    host.run("edit a row t");
    assert_eq!(host.run("list"), "[[a 0]]");
    host.advance(1);
    assert_eq!(
        (host.run("list").as_str(), host.stores().due()),
        ("[[a 1]]", None)
    );
}

#[test]
fn a_namespace_leaves_stores_for_others() {
    static SERVICES: [Service; 1] = [Service::new(
        "test",
        &[Command::write("put", 2, |ctx, _| {
            ctx.put(b"k", b"v", 0).map(|_| Value::Null)
        })
        .scope(Scope::Named)],
    )];
    let mut stores = Stores::new(&SERVICES);
    let mut put = |db, number: usize| {
        stores
            .execute(
                &SERVICES[0],
                &SERVICES[0].commands[0],
                db,
                &[number.to_string().as_bytes()],
                1,
                &Attempt::default(),
            )
            .is_ok()
    };
    assert_eq!(
        (0..).find(|number| !put(1, *number)),
        Some(limits::STORES_MAX)
    );
    assert!(put(1, 0) && put(0, 0) && put(2, 0));
}
