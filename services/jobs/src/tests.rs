//! Tests of the job commands on the in-memory store harness.

//! Tests of the commands on a simulated clock, with restarts and a follower.

use crate::SERVICE;
use jiff::Timestamp;
use std::collections::{BTreeMap, BTreeSet};
use store::testing::{Harness, Rng};
use store::{Attempt, Outcome, Stores, Value, Waiters};

const HOUR: u64 = 3_600_000;

/// The values of every field with this name in a reply.
fn fields(host: &mut Harness, command: &str, name: &str) -> Vec<String> {
    let prefix = format!("{name}=");
    host.run(command)
        .split([' ', '{', '}'])
        .filter_map(|field| field.strip_prefix(&prefix))
        .map(String::from)
        .collect()
}

fn state(host: &mut Harness, id: u64) -> String {
    fields(host, &format!("JOB.GET q {id}"), "state").concat()
}

/// Claims for 100 ms. Returns `id token`.
fn claim(host: &mut Harness) -> Option<String> {
    Some(
        host.run("JOB.CLAIM q LEASE 100")
            .strip_prefix('[')?
            .split(' ')
            .take(2)
            .collect::<Vec<_>>()
            .join(" "),
    )
}

fn schedule(host: &mut Harness, cron: &str, options: &str) -> String {
    let args: Vec<_> = ["JOB.SCHEDULE", "q", "s", cron, "x"]
        .into_iter()
        .chain(options.split_whitespace())
        .map(str::as_bytes)
        .collect();
    host.call(&args)
        .map_or_else(|error| error.to_string(), |value| value.to_string())
}

fn host_at(time: &str) -> Harness {
    let mut host = Harness::new(&SERVICE);
    host.advance(time.parse::<Timestamp>().unwrap().as_millisecond() as u64 - host.now());
    host
}

/// The enqueued occurrences, as `DDTHH:MM` in UTC.
fn occurrences(host: &mut Harness) -> String {
    let format = |ms: &String| {
        Timestamp::from_millisecond(ms.parse().unwrap())
            .unwrap()
            .to_string()[8..16]
            .to_owned()
    };
    fields(host, "JOB.LIST q ready", "created_at")
        .iter()
        .map(format)
        .collect::<Vec<_>>()
        .join(" ")
}

#[test]
fn claims_follow_priority_then_due_time() {
    let host = &mut Harness::new(&SERVICE);
    for options in [
        "DELAY 9",
        "PRIORITY -2147483648",
        "",
        "",
        "PRIORITY 2147483647 DELAY 10",
        "PRIORITY 9 DELAY 11",
        "AT 1",
    ] {
        host.run(&format!("JOB.ADD q x {options}"));
    }
    host.advance(10);
    assert_eq!(
        std::iter::from_fn(|| claim(host)?.chars().next()).collect::<String>(),
        "573412"
    );
}

#[test]
fn result_and_deduplication_key_last_as_long_as_the_job() {
    let host = &mut Harness::new(&SERVICE);
    assert_eq!(
        [
            host.run("JOB.ADD q a KEY k KEEP 50"),
            host.run("JOB.ADD q b KEY k")
        ],
        ["1", "1"]
    );
    let waiter = host.start("JOB.GET q 1 BLOCK 0");
    let attempt = claim(host).unwrap();
    assert_eq!(host.reply(waiter), None);
    assert_eq!(
        ["first", "second"].map(|result| host.run(&format!("JOB.ACK q {attempt} RESULT {result}"))),
        ["1", "0"]
    );
    assert!(
        host.reply(waiter)
            .unwrap()
            .contains("state=completed payload=a")
    );
    host.advance(49);
    assert_eq!(fields(host, "JOB.GET q 1", "result"), ["first"]);
    assert_eq!(host.run("JOB.ADD q c KEY k"), "1");
    host.advance(1);
    assert_eq!(
        [host.run("JOB.GET q 1"), host.run("JOB.ADD q d KEY k")],
        ["nil", "2"]
    );
}

#[test]
fn failures_back_off_then_reach_the_dead_letter_queue() {
    let host = &mut Harness::new(&SERVICE);
    host.run("JOB.ADD q x ATTEMPTS 4 BACKOFF 10 MAXBACKOFF 30");
    for backoff in [10, 20, 30] {
        let attempt = claim(host).unwrap();
        assert_eq!(host.run(&format!("JOB.FAIL q {attempt}")), "delayed");
        host.advance(backoff - 1);
        assert_eq!(claim(host), None);
        host.advance(1);
    }
    claim(host).unwrap();
    host.advance(100 * HOUR);
    assert!(
        host.run("JOB.LIST q dead")
            .contains("error=the lease expired")
    );
    assert_eq!(host.run("JOB.RETRY q 1"), "1");
    for (option, expected) in [("DELAY 0", "ready"), ("DEAD", "dead")] {
        let attempt = claim(host).unwrap();
        assert_eq!(
            host.run(&format!("JOB.FAIL q {attempt} {option}")),
            expected
        );
    }
}

#[test]
fn heartbeats_and_restarts_extend_a_lease() {
    let host = &mut Harness::new(&SERVICE);
    host.run("JOB.ADD q x");
    let attempt = claim(host).unwrap();
    host.advance(99);
    assert_eq!(
        host.run(&format!("JOB.HEARTBEAT q {attempt} LEASE 200")),
        (host.now() + 200).to_string()
    );
    host.advance(199);
    host.restart_after(HOUR);
    host.advance(199);
    assert_eq!(state(host, 1), "active");
    host.advance(1);
    assert_eq!(state(host, 1), "delayed");
}

#[test]
fn heartbeats_are_not_logged() {
    let host = &mut Harness::new(&SERVICE);
    host.run("JOB.ADD q x");
    let attempt = claim(host).unwrap();
    for option in ["", "LEASE 100"].repeat(5) {
        host.advance(99);
        let digest = host.stores().digest(|_| true);
        assert_eq!(
            host.run(&format!("JOB.HEARTBEAT q {attempt} {option}")),
            (host.now() + 100).to_string()
        );
        assert_eq!(host.stores().digest(|_| true), digest);
        let job = host.run("JOB.GET q 1");
        assert!(
            job.contains(&format!("updated_at={} ", host.now()))
                && job.contains(&format!("lease_expires_at={} ", host.now() + 100))
        );
    }
    host.advance(99);
    assert_eq!(state(host, 1), "active");
    host.advance(1);
    assert_eq!(state(host, 1), "delayed");
}

#[test]
fn stale_attempts_change_nothing() {
    for (elapsed, commands) in [
        (100, ""),
        (0, "CANCEL q 1"),
        (0, "CANCEL q 1,RETRY q 1"),
        (0, "DEL q 1"),
        (1, "DROP q,ADD q y"),
    ] {
        let host = &mut Harness::new(&SERVICE);
        host.run("JOB.ADD q x BACKOFF 0");
        let stale = claim(host).unwrap();
        host.advance(elapsed);
        commands
            .split_terminator(',')
            .for_each(|command| assert_eq!(host.run(&format!("JOB.{command}")), "1"));
        for _ in 0..2 {
            for command in ["ACK", "FAIL", "HEARTBEAT"] {
                assert!(
                    host.run(&format!("JOB.{command} q {stale}"))
                        .starts_with("STALE"),
                    "{command} after {commands}"
                );
            }
            claim(host);
        }
    }
}

#[test]
fn one_job_wakes_one_worker_and_an_unused_wakeup_passes_on() {
    fn execute(stores: &mut Stores, name: &str, args: &[&[u8]]) -> Outcome {
        let command = SERVICE
            .commands
            .iter()
            .find(|command| command.name == name)
            .unwrap();
        stores
            .execute(
                &SERVICE,
                command,
                0,
                args,
                1,
                &Attempt {
                    can_wait: true,
                    ..Attempt::default()
                },
            )
            .unwrap()
    }
    let woken = |waiters: &mut Waiters, stores: &Stores| {
        assert!(waiters.has_work(stores));
        waiters.poll(stores);
        std::iter::from_fn(|| waiters.pop_ready())
            .map(|(number, _)| number)
            .collect::<Vec<_>>()
    };
    let stores = &mut Stores::new(&[SERVICE]);
    let waiters = &mut Waiters::default();
    for number in 0..100 {
        let Outcome::Wait(id, wait) =
            execute(stores, "job.claim", &[b"q", b"LEASE", b"9", b"BLOCK", b"0"])
        else {
            panic!("not blocked")
        };
        waiters.insert(stores, number, id, wait);
    }
    execute(stores, "job.add", &[b"q", b"x"]);
    assert_eq!(woken(waiters, stores), [0]);
    assert_eq!(woken(waiters, stores), [1]);
    execute(stores, "job.claim", &[b"q", b"LEASE", b"9"]);
    assert!(woken(waiters, stores).is_empty() && !waiters.has_work(stores));
}

#[test]
fn blocked_workers_get_delayed_jobs_in_arrival_order() {
    let host = &mut Harness::new(&SERVICE);
    let [gone, first, second] = [(); 3].map(|()| host.start("JOB.CLAIM q LEASE 100 BLOCK 50"));
    assert_eq!(host.run("JOB.QUEUES"), "[]");
    host.cancel(gone);
    host.run("JOB.ADD q x DELAY 10");
    host.advance(50);
    assert_eq!(
        host.reply(first).unwrap(),
        format!("[1 {} x 1]", Harness::START_MS + 10)
    );
    assert_eq!(host.reply(second).unwrap(), "nil");
}

#[test]
fn cron_occurs_once_across_daylight_saving_changes_and_restarts() {
    for (zone, cron, start, hours, expected) in [
        (
            "America/New_York",
            "30 2 * * *",
            "2024-03-09T00:00Z",
            72,
            "09T07:30 10T07:00 11T06:30",
        ),
        (
            "America/New_York",
            "30 1 * * *",
            "2024-11-02T00:00Z",
            72,
            "02T05:30 03T05:30 04T06:30",
        ),
        (
            "Europe/Berlin",
            "30 2,14 * * *",
            "2024-10-27T00:00Z",
            24,
            "27T00:30 27T13:30",
        ),
        (
            "Europe/Berlin",
            "*/30 * * * *",
            "2024-10-27T00:00Z",
            2,
            "27T00:30 27T01:00 27T01:30 27T02:00",
        ),
        (
            "Europe/Berlin",
            "@hourly",
            "2024-03-30T23:00Z",
            3,
            "31T00:00 31T01:00 31T02:00",
        ),
        (
            "Australia/Lord_Howe",
            "45 1 * * *",
            "2024-04-06T00:00Z",
            48,
            "06T14:45 07T15:15",
        ),
    ] {
        for (restarts, missed) in [(1, "ALL"), (hours * 3, "ALL"), (hours * 3, "LATEST")] {
            let host = &mut host_at(start);
            for _ in 0..restarts {
                schedule(host, cron, &format!("TZ {zone} MISSED {missed}"));
                host.restart_after(hours * HOUR / restarts);
            }
            assert_eq!(
                occurrences(host),
                expected,
                "{cron} in {zone}, {restarts} restarts, {missed}"
            );
        }
    }
}

#[test]
fn schedules_skip_change_and_end() {
    let host = &mut host_at("2025-01-01T00:00Z");
    schedule(host, "0 * * * *", "MISSED LATEST");
    host.restart_after(5 * HOUR);
    schedule(host, "0,30 * * * *", "");
    host.advance(HOUR);
    assert_eq!(
        [
            host.run("JOB.UNSCHEDULE q s"),
            host.run("JOB.UNSCHEDULE q s")
        ],
        ["1", "0"]
    );
    host.advance(HOUR);
    assert_eq!(occurrences(host), "01T05:00 01T05:30 01T06:00");
}

#[test]
fn a_schedule_without_workers_pauses_and_loses_nothing() {
    let host = &mut Harness::new(&SERVICE);
    schedule(host, "* * * * * *", "");
    host.restart_after(1_100_000);
    assert_eq!(fields(host, "JOB.STATS q", "ready"), ["1000"]);
    schedule(host, "* * * * * *", "");
    host.run("JOB.CLAIM q LEASE 9000");
    host.advance(1000);
    let cursor = fields(host, "JOB.LIST q ready LIMIT 1000", "cursor").concat();
    assert_eq!(
        fields(
            host,
            &format!("JOB.LIST q ready CURSOR {cursor} LIMIT 2"),
            "id"
        ),
        ["1002", "1003"]
    );
    assert_eq!(
        [(); 3].map(|()| host.run("JOB.PURGE q ready")),
        ["1000", "100", "0"]
    );
}

#[test]
fn errors_name_their_cause_and_create_no_queue() {
    let host = &mut Harness::new(&SERVICE);
    for cron in [
        "",
        "61 * * * *",
        "* * *",
        "0 0 30 2 *",
        "*/0 * * * *",
        "@reboot",
        "* * * * *\r\n",
        "* 2 * 3 SUN#2",
    ] {
        let error = schedule(host, cron, "TZ America/New_York");
        assert!(
            error.starts_with(&format!("BADCRON invalid cron expression {cron:?}")),
            "{cron}: {error}"
        );
    }
    for zone in ["Mars/Olympus", "Etc/Unknown"] {
        assert!(
            schedule(host, "@daily", &format!("TZ {zone}"))
                .starts_with(&format!("BADZONE unknown time zone {zone:?}"))
        );
    }
    for (command, expected) in [
        (
            &*format!("JOB.ADD q {}", "x".repeat(1_048_577)),
            "TOOLARGE the payload has 1048577 bytes; the limit is 1048576",
        ),
        (
            "JOB.ADD q x ATTEMPTS 0",
            "ERR ATTEMPTS must be from 1 to 1000000",
        ),
        (
            "JOB.ADD q x DELAY 1 AT 2",
            "ERR only one DELAY or AT is allowed",
        ),
        ("JOB.ADD q x SOON", "ERR unexpected argument 'SOON'"),
        ("JOB.CLAIM q BLOCK 1", "ERR missing LEASE"),
        ("JOB.LIST q ready CURSOR abc", "ERR invalid cursor"),
        ("JOB.CANCEL q 1", "NOJOB job 1 does not exist"),
        ("JOB.QUEUES", "[]"),
    ] {
        assert_eq!(host.run(command), expected);
    }
}

#[test]
fn random_cron_expressions_are_rejected_or_lie_ahead() {
    let host = &mut Harness::new(&SERVICE);
    let mut rng = Rng::new(1);
    let mut accepted = 0;
    let atoms = [
        "*", "0", "1", "5", "31", "65535", "-", "/", ",", "L", "W", "#", "?", "+", "MON", "FEB",
        "@", "é",
    ];
    for _ in 0..5000 {
        let mut field = || {
            if rng.below(3) > 0 {
                "*".into()
            } else {
                (0..=rng.below(4))
                    .map(|_| rng.pick(&atoms))
                    .collect::<String>()
            }
        };
        let reply = schedule(
            host,
            &[(); 6].map(|()| field()).join(" "),
            "TZ Europe/London",
        );
        assert!(
            reply
                .parse::<u64>()
                .map_or(reply.starts_with("BADCRON"), |next| next > host.now()),
            "{reply}"
        );
        accepted += usize::from(!reply.starts_with("BADCRON"));
    }
    assert!(accepted > 100);
}

#[test]
fn random_arguments_leave_the_queue_consistent() {
    let host = &mut Harness::new(&SERVICE);
    let mut rng = Rng::new(2);
    let atoms: Vec<_> = "1 2 0 -1 9223372036854775807 3155760000000 LEASE DELAY AT KEY KEEP \
        BACKOFF CURSOR ready é @daily"
        .split(' ')
        .collect();
    for _ in 0..20_000 {
        let args: Vec<_> = (0..rng.below(5)).map(|_| rng.pick(&atoms)).collect();
        assert!(
            !host
                .run(&format!(
                    "{} q {}",
                    rng.pick(SERVICE.commands).name,
                    args.join(" ")
                ))
                .starts_with("CORRUPT")
        );
        host.advance(1);
    }
}

#[test]
fn unreliable_workers_complete_every_job_once_and_leave_no_rows() {
    let host = &mut Harness::new(&SERVICE);
    let mut rng = Rng::new(3);
    for key in 0..200 {
        host.run(&format!(
            "JOB.ADD q x KEY {key} ATTEMPTS 9999 BACKOFF 0 DELAY {} KEEP {}",
            rng.pick(&[0, 700]),
            rng.pick(&[0, 500])
        ));
    }
    let mut attempts = vec!["0 0".to_owned()];
    let mut latest = BTreeMap::new();
    let mut completed = BTreeSet::new();
    let id = |attempt: &str| attempt.split(' ').next().unwrap().to_owned();
    for _ in 0..10_000 {
        let attempt = attempts[attempts.len() - 1 - rng.below(attempts.len().min(10))].clone();
        match rng.below(100) {
            0 => host.restart_after(500),
            1..20 => host.advance(30),
            20..50 => attempts.extend(
                claim(host).inspect(|attempt| _ = latest.insert(id(attempt), attempt.clone())),
            ),
            50..70 => {
                _ = host.run(&format!(
                    "JOB.{} q {attempt}",
                    rng.pick(&["FAIL", "HEARTBEAT"])
                ))
            }
            _ if host.run(&format!("JOB.ACK q {attempt} RESULT r")) == "1" => {
                assert!(latest[&id(&attempt)] == attempt && completed.insert(id(&attempt)))
            }
            _ => {}
        }
    }
    assert_eq!(completed.len(), 200);
    let (_, store) = host.stores().iter().next().unwrap();
    assert_eq!(
        store
            .rows(&store::KeyRange::ALL)
            .map(|(key, _)| key)
            .collect::<Value>()
            .to_string(),
        "[I R]"
    );
    assert_eq!(host.stores().due(), None);
}
