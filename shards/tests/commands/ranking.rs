//! Checks sorted sets against a map model: small ones, large ones, and transitions between the two.

use super::script::Session;
use proptest::prelude::*;
use std::collections::BTreeMap;

/// Maps each member's number to its score.
type Model = BTreeMap<u32, i32>;

#[derive(Clone, Debug)]
enum Step {
    /// Adds `count` consecutive members, with scores modulo `scores`.
    Add {
        from: u32,
        count: u32,
        scores: i32,
    },
    Remove {
        from: u32,
        count: u32,
    },
    RemoveRanks(i64, i64),
    RemoveScores(i32, i32),
    PopLowest(usize),
    PopHighest(usize),
    /// Replaces the key with a copy of itself.
    Copy,
    Delete,
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        6 => (0..600u32, 1..150u32, 1..200i32).prop_map(|(from, count, scores)| Step::Add {
            from,
            count,
            scores,
        }),
        3 => (0..600u32, 1..150u32).prop_map(|(from, count)| Step::Remove { from, count }),
        1 => (-300..300i64, -300..300i64).prop_map(|(start, stop)| Step::RemoveRanks(start, stop)),
        1 => (0..200i32, 0..200i32).prop_map(|(min, max)| Step::RemoveScores(min, max)),
        1 => (0..50usize).prop_map(Step::PopLowest),
        1 => (0..50usize).prop_map(Step::PopHighest),
        1 => Just(Step::Copy),
        1 => Just(Step::Delete),
    ]
}

fn member(number: u32) -> String {
    format!("m{number}")
}

/// The members sorted by score, then lexicographically.
fn in_order(model: &Model) -> Vec<(i32, String)> {
    let mut all: Vec<(i32, String)> = model
        .iter()
        .map(|(number, score)| (*score, member(*number)))
        .collect();
    all.sort();
    all
}

fn send(session: &mut Session, args: &[&str]) -> String {
    String::from_utf8(session.send(args)).unwrap()
}

fn bulks<'a>(arguments: impl Iterator<Item = &'a String>) -> String {
    let arguments: Vec<String> = arguments
        .map(|argument| format!("${}\r\n{argument}\r\n", argument.len()))
        .collect();
    format!("*{}\r\n{}", arguments.len(), arguments.concat())
}

fn apply(session: &mut Session, model: &mut Model, step: &Step) {
    match *step {
        Step::Add {
            from,
            count,
            scores,
        } => {
            let before = model.len();
            let mut args = vec!["ZADD".to_string(), "k".into()];
            for number in from..from + count {
                let score = (number as i32 * 37) % scores;
                model.insert(number, score);
                args.extend([score.to_string(), member(number)]);
            }
            assert_eq!(
                session.send(&args),
                format!(":{}\r\n", model.len() - before).into_bytes()
            );
        }
        Step::Remove { from, count } => {
            let args: Vec<String> = ["ZREM".into(), "k".into()]
                .into_iter()
                .chain((from..from + count).map(member))
                .collect();
            let removed = (from..from + count)
                .filter(|number| model.remove(number).is_some())
                .count();
            assert_eq!(session.send(&args), format!(":{removed}\r\n").into_bytes());
        }
        Step::RemoveRanks(start, stop) => {
            let len = model.len() as i64;
            let [first, last] = [start, stop].map(|rank| if rank < 0 { rank + len } else { rank });
            let ranks = first.max(0)..=last;
            remove_where(model, |rank, _| ranks.contains(&(rank as i64)));
            send(
                session,
                &[
                    "ZREMRANGEBYRANK",
                    "k",
                    &start.to_string(),
                    &stop.to_string(),
                ],
            );
        }
        Step::RemoveScores(min, max) => {
            remove_where(model, |_, score| score >= min && score < max);
            send(
                session,
                &[
                    "ZREMRANGEBYSCORE",
                    "k",
                    &min.to_string(),
                    &format!("({max}"),
                ],
            );
        }
        Step::PopLowest(count) => {
            remove_where(model, |rank, _| rank < count);
            send(session, &["ZPOPMIN", "k", &count.to_string()]);
        }
        Step::PopHighest(count) => {
            let len = model.len();
            remove_where(model, |rank, _| rank + count >= len);
            send(session, &["ZPOPMAX", "k", &count.to_string()]);
        }
        Step::Copy => {
            if !model.is_empty() {
                assert_eq!(send(session, &["COPY", "k", "copy", "REPLACE"]), ":1\r\n");
                assert_eq!(send(session, &["RENAME", "copy", "k"]), "+OK\r\n");
            }
        }
        Step::Delete => {
            model.clear();
            send(session, &["DEL", "k"]);
        }
    }
}

fn remove_where(model: &mut Model, dropped: impl Fn(usize, i32) -> bool) {
    for (rank, (score, name)) in in_order(model).into_iter().enumerate() {
        if dropped(rank, score) {
            model.remove(&name[1..].parse().unwrap());
        }
    }
}

/// Checks that all client-visible state matches the model.
fn check_same(session: &mut Session, model: &Model, (first, second): (i32, i32)) {
    let all = in_order(model);
    let texts: Vec<String> = all
        .iter()
        .flat_map(|(score, name)| [name.clone(), score.to_string()])
        .collect();
    assert_eq!(
        send(session, &["ZRANGE", "k", "0", "-1", "WITHSCORES"]),
        bulks(texts.iter())
    );
    assert_eq!(
        send(session, &["ZREVRANGE", "k", "0", "-1"]),
        bulks(all.iter().rev().map(|(_, name)| name))
    );
    let [min, max] = [first, second].map(|bound| bound.to_string());
    let inside = || {
        all.iter()
            .filter(|(score, _)| *score >= first && *score <= second)
    };
    assert_eq!(
        send(session, &["ZRANGEBYSCORE", "k", &min, &max]),
        bulks(inside().map(|(_, name)| name))
    );
    assert_eq!(
        send(session, &["ZREVRANGEBYSCORE", "k", &max, &min]),
        bulks(inside().rev().map(|(_, name)| name))
    );
    assert_eq!(
        send(session, &["ZCOUNT", "k", &min, &max]),
        format!(":{}\r\n", inside().count())
    );
    for (rank, (score, name)) in all.iter().enumerate().step_by(7) {
        assert_eq!(send(session, &["ZRANK", "k", name]), format!(":{rank}\r\n"));
        let text = score.to_string();
        assert_eq!(
            send(session, &["ZSCORE", "k", name]),
            format!("${}\r\n{text}\r\n", text.len())
        );
    }
    let mut scanned = scan_all(session);
    scanned.sort();
    scanned.dedup();
    assert_eq!(scanned, all, "ZSCAN must return every member");
}

/// All members and scores that a full `ZSCAN` returns.
fn scan_all(session: &mut Session) -> Vec<(i32, String)> {
    let mut cursor = "0".to_string();
    let mut seen = Vec::new();
    loop {
        let step = send(session, &["ZSCAN", "k", &cursor, "COUNT", "20"]);
        // `*2 $n cursor *m $n member $n score ...`
        let lines: Vec<&str> = step.split("\r\n").collect();
        cursor = lines[2].into();
        seen.extend(
            lines[4..]
                .as_chunks::<4>()
                .0
                .iter()
                .map(|pair| (pair[3].parse().unwrap(), pair[1].to_string())),
        );
        if cursor == "0" {
            return seen;
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(60))]

    #[test]
    fn sorted_set_matches_model(
        steps in prop::collection::vec((step(), 0..200i32, 0..200i32), 1..25)
    ) {
        let mut session = Session::new();
        let mut model = Model::new();
        send(&mut session, &["MSET", "k", "1", "copy", "1"]);
        send(&mut session, &["DEL", "k", "copy"]);
        let empty = session.with_shard(|shard, _| shard.memory().directories);
        for (step, first, second) in steps {
            apply(&mut session, &mut model, &step);
            check_same(&mut session, &model, (first, second));
            session.with_shard(|shard, _| shard.check());
        }
        prop_assert_eq!(send(&mut session, &["DEL", "k", "copy"]).len(), 4);
        session.tick_until_idle();
        session.with_shard(|shard, _| {
            shard.check();
            prop_assert_eq!(
                (
                    shard.memory().records - shard.memory().dead,
                    shard.memory().directories
                ),
                (0, empty)
            );
            Ok(())
        })?;
    }
}
