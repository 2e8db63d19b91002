//! Checks hash field expiry against a map model, across encodings, expiry paths, and copies of the
//! key.

use super::script::Session;
use proptest::prelude::*;
use shards::PackLimits;
use std::collections::BTreeMap;

const FIELDS: [&str; 8] = ["a", "b", "c", "d", "e", "f", "g", "a longer name"];

/// Each field's value and expiry time.
type Model = BTreeMap<&'static str, (String, Option<u64>)>;

#[derive(Clone, Debug)]
enum Step {
    Set(usize, u16),
    Add(usize, i8),
    SetEx(usize, u16, u64),
    Expire(usize, usize, u64, &'static str),
    Persist(usize),
    Remove(usize),
    GetDel(usize),
    /// Advances the clock without running active expiry.
    Wait(u64),
    /// Runs active expiry with this budget.
    Tick(usize),
    /// Round-trips the key through `DUMP`, `COPY` or `RENAME`.
    RoundTrip(&'static str),
}

fn step() -> impl Strategy<Value = Step> {
    let field = || 0..FIELDS.len();
    let time = || prop_oneof![0..3u64, 0..50u64, 0..100_000u64];
    let condition = prop::sample::select(&["", "NX", "XX", "GT", "LT"][..]);
    prop_oneof![
        4 => (field(), any::<u16>()).prop_map(|(field, value)| Step::Set(field, value)),
        1 => (field(), any::<i8>()).prop_map(|(field, value)| Step::Add(field, value)),
        2 => (field(), any::<u16>(), time())
            .prop_map(|(field, value, time)| Step::SetEx(field, value, time)),
        4 => (field(), field(), time(), condition)
            .prop_map(|(one, other, time, condition)| Step::Expire(one, other, time, condition)),
        1 => field().prop_map(Step::Persist),
        1 => field().prop_map(Step::Remove),
        1 => field().prop_map(Step::GetDel),
        4 => time().prop_map(Step::Wait),
        2 => (1..5usize).prop_map(Step::Tick),
        1 => prop::sample::select(&["dump", "copy", "rename"][..]).prop_map(Step::RoundTrip),
    ]
}

fn integer(number: i64) -> Vec<u8> {
    format!(":{number}\r\n").into_bytes()
}

fn integers(numbers: &[i64]) -> Vec<u8> {
    [
        format!("*{}\r\n", numbers.len()).into_bytes(),
        numbers.iter().flat_map(|number| integer(*number)).collect(),
    ]
    .concat()
}

/// Applies `HPEXPIRE` to one field of the model and returns its reply code.
fn expire(model: &mut Model, name: &'static str, at: u64, now: u64, condition: &str) -> i64 {
    let Some((_, deadline)) = model.get_mut(name) else {
        return -2;
    };
    let is_met = match (condition, *deadline) {
        ("", _) | ("NX" | "LT", None) | ("XX", Some(_)) => true,
        ("GT", Some(old)) => at > old,
        ("LT", Some(old)) => at < old,
        _ => false,
    };
    if !is_met {
        return 0;
    }
    if at <= now {
        model.remove(name);
        return 2;
    }
    *deadline = Some(at);
    1
}

fn run_steps(steps: &[Step], limits: PackLimits) {
    let mut session = Session::new();
    let mut model = Model::new();
    let mut now = 2_000_000_000_000u64;
    session.with_shard_mut(|shard, _| shard.set_pack_limits(limits));
    for step in steps {
        match step.clone() {
            Step::Set(field, value) => {
                let name = FIELDS[field];
                let value = value.to_string();
                let is_new = model.insert(name, (value.clone(), None)).is_none();
                assert_eq!(
                    session.send(&["HSET", "h", name, &value]),
                    integer(is_new.into())
                );
            }
            Step::Add(field, by) => {
                let entry = model
                    .entry(FIELDS[field])
                    .or_insert_with(|| ("0".into(), None));
                let sum = entry.0.parse::<i64>().unwrap() + i64::from(by);
                entry.0 = sum.to_string();
                assert_eq!(
                    session.send(&["HINCRBY", "h", FIELDS[field], &by.to_string()]),
                    integer(sum)
                );
            }
            Step::SetEx(field, value, time) => {
                let name = FIELDS[field];
                let value = value.to_string();
                if time == 0 {
                    model.remove(name)
                } else {
                    model.insert(name, (value.clone(), Some(now + time)))
                };
                assert_eq!(
                    session.send(&[
                        "HSETEX",
                        "h",
                        "PX",
                        &time.to_string(),
                        "FIELDS",
                        "1",
                        name,
                        &value
                    ]),
                    integer(1)
                );
            }
            Step::Expire(one, other, time, condition) => {
                let expected = [one, other]
                    .map(|field| expire(&mut model, FIELDS[field], now + time, now, condition));
                let time = time.to_string();
                let mut args = vec!["HPEXPIRE", "h", &time];
                args.extend(Some(condition).filter(|condition| !condition.is_empty()));
                args.extend(["FIELDS", "2", FIELDS[one], FIELDS[other]]);
                assert_eq!(session.send(&args), integers(&expected));
            }
            Step::Persist(field) => {
                let expected = model.get_mut(FIELDS[field]).map_or(-2, |(_, deadline)| {
                    if deadline.take().is_some() { 1 } else { -1 }
                });
                assert_eq!(
                    session.send(&["HPERSIST", "h", "FIELDS", "1", FIELDS[field]]),
                    integers(&[expected])
                );
            }
            Step::Remove(field) => {
                let existed = model.remove(FIELDS[field]).is_some();
                assert_eq!(
                    session.send(&["HDEL", "h", FIELDS[field]]),
                    integer(existed.into())
                );
            }
            Step::GetDel(field) => {
                let value = model
                    .remove(FIELDS[field])
                    .map_or("*1\r\n$-1\r\n".into(), |(value, _)| {
                        format!("*1\r\n${}\r\n{value}\r\n", value.len())
                    });
                assert_eq!(
                    session.send(&["HGETDEL", "h", "FIELDS", "1", FIELDS[field]]),
                    value.into_bytes()
                );
            }
            Step::Wait(time) => {
                now += time;
                session.directive(&format!("+{time}"));
                model.retain(|_, (_, deadline)| deadline.is_none_or(|deadline| deadline > now));
            }
            Step::Tick(budget) => {
                session.with_shard_mut(|shard, now| shard.tick(now, budget));
            }
            Step::RoundTrip(_) if model.is_empty() => {}
            Step::RoundTrip("dump") => {
                let reply = session.send(&["DUMP", "h"]);
                let from = reply.iter().position(|byte| *byte == b'\n').unwrap() + 1;
                let payload = &reply[from..reply.len() - 2];
                assert_eq!(
                    session.send(&[&b"RESTORE"[..], b"h", b"0", payload, b"REPLACE"]),
                    b"+OK\r\n"
                );
            }
            Step::RoundTrip("copy") => {
                assert_eq!(session.send(&["COPY", "h", "other", "REPLACE"]), integer(1));
                assert_eq!(session.send(&["RENAME", "other", "h"]), b"+OK\r\n");
            }
            Step::RoundTrip(_) => {
                assert_eq!(session.send(&["RENAME", "h", "other"]), b"+OK\r\n");
                assert_eq!(session.send(&["RENAME", "other", "h"]), b"+OK\r\n");
            }
        }
        check_model(&mut session, &model);
        session.with_shard(|shard, _| shard.check());
    }
    // Eventually every field with a TTL expires and its memory is freed.
    session.directive("+200000");
    session.tick_until_idle();
    model.retain(|_, (_, deadline)| deadline.is_none());
    check_model(&mut session, &model);
    session.with_shard(|shard, _| {
        shard.check();
        assert_eq!(shard.next_deadline(), None);
    });
}

/// Checks that all client-visible state matches the model.
fn check_model(session: &mut Session, model: &Model) {
    assert_eq!(
        session.send(&["EXISTS", "h"]),
        integer((!model.is_empty()).into())
    );
    assert_eq!(session.send(&["HLEN", "h"]), integer(model.len() as i64));
    let mut pairs = BTreeMap::new();
    let reply = session.send(&["HGETALL", "h"]);
    let text = String::from_utf8(reply).unwrap();
    let arguments: Vec<&str> = text.split("\r\n").skip(2).step_by(2).collect();
    arguments
        .as_chunks::<2>()
        .0
        .iter()
        .for_each(|&[field, value]| assert!(pairs.insert(field, value).is_none()));
    assert_eq!(
        pairs,
        model
            .iter()
            .map(|(name, (value, _))| (*name, value.as_str()))
            .collect()
    );
    let expiry_times: Vec<i64> = FIELDS
        .iter()
        .map(|name| {
            model
                .get(name)
                .map_or(-2, |(_, deadline)| deadline.map_or(-1, |at| at as i64))
        })
        .collect();
    let request: Vec<&str> = ["HPEXPIRETIME", "h", "FIELDS", "8"]
        .into_iter()
        .chain(FIELDS)
        .collect();
    assert_eq!(session.send(&request), integers(&expiry_times));
    let picked = String::from_utf8(session.send(&["HRANDFIELD", "h"])).unwrap();
    let picked = picked.split("\r\n").nth(1).filter(|name| !name.is_empty());
    assert!(
        picked.map_or(model.is_empty(), |name| model.contains_key(name)),
        "{picked:?} is not in the model"
    );
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(300))]

    #[test]
    fn small_hash_matches_model(steps in prop::collection::vec(step(), 1..80)) {
        run_steps(&steps, PackLimits::default());
    }

    #[test]
    fn growing_hash_matches_model(steps in prop::collection::vec(step(), 1..80)) {
        run_steps(
            &steps,
            PackLimits {
                hash: (4, 12),
                ..PackLimits::default()
            },
        );
    }

    #[test]
    fn large_hash_matches_model(steps in prop::collection::vec(step(), 1..80)) {
        run_steps(
            &steps,
            PackLimits {
                hash: (0, 0),
                ..PackLimits::default()
            },
        );
    }
}

/// A replica keeps expired fields until its primary deletes them, and may receive a TTL extension
/// after a field has expired.
#[test]
fn replica_can_extend_an_expired_field() {
    const FAR: &str = "3000000000000";
    for hash in [(4, 12), (0, 0), (100, 100)] {
        let mut session = Session::new();
        session.with_shard_mut(|shard, _| {
            shard.set_pack_limits(PackLimits {
                hash,
                ..PackLimits::default()
            });
            shard.keep_expired(true);
        });
        let mut send = |line: &str| {
            let args: Vec<&str> = line.split(' ').collect();
            String::from_utf8(session.send(&args)).unwrap()
        };
        send("HSET h renewed 1 changed 2 gone 3 late 4 other 5");
        send("HSET all renewed 1 gone 2");
        send("HPEXPIRE h 50 FIELDS 3 renewed changed gone");
        send("HPEXPIRE all 50 FIELDS 2 renewed gone");
        session.directive("+100");
        let mut send = |line: &str| {
            let args: Vec<&str> = line.split(' ').collect();
            String::from_utf8(session.send(&args)).unwrap()
        };
        assert_eq!(
            send("HMGET h renewed other"),
            "*2\r\n$-1\r\n$1\r\n5\r\n",
            "expired fields must be hidden"
        );
        assert_eq!(send("EXISTS all"), ":0\r\n");
        assert_eq!(
            (send("HSET h other 6"), send("HSET all new 1")),
            (":0\r\n".into(), ":1\r\n".into())
        );
        assert_eq!(
            send(&format!("HPEXPIREAT h {FAR} FIELDS 1 renewed")),
            "*1\r\n:1\r\n"
        );
        assert_eq!(send("HINCRBY h changed 1"), ":3\r\n");
        assert_eq!(send("HPERSIST all FIELDS 1 renewed"), "*1\r\n:1\r\n");
        // The primary ran this before the expiry time, but the replica receives it afterwards.
        assert_eq!(
            send("HPEXPIREAT h 2000000000090 FIELDS 1 late"),
            "*1\r\n:1\r\n"
        );
        assert_eq!(send("HPERSIST h FIELDS 1 late"), "*1\r\n:1\r\n");
        assert_eq!(
            send("HMGET h renewed gone late"),
            "*3\r\n$1\r\n1\r\n$-1\r\n$1\r\n4\r\n"
        );
        session.with_shard_mut(|shard, _| {
            shard.check();
            shard.keep_expired(false);
        });
        session.directive("+1");
        session.tick_until_idle();
        assert_eq!(
            (session.send(&["HLEN", "h"]), session.send(&["HLEN", "all"])),
            (integer(3), integer(2))
        );
        session.with_shard(|shard, _| shard.check());
    }
}
