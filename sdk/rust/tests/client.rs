//! These tests need the servers that ci/sdk/suite.py starts, and must run one at a time.

use std::io::{Read, Write as _};
use std::time::Duration;

use corewheel::redis::{Value, cmd};
use corewheel::serde_json::json;
use corewheel::*;
use tokio::time::{sleep, timeout};

mod cache;

const LONG: Duration = Duration::from_secs(120);
const SHORT: Duration = Duration::from_secs(6);
const DOOR: &str = "states: [a, b]\ninitial: a\ntransitions: [{from: [a, b], event: GO, to: b}]";

fn env(name: &str) -> String {
    std::env::var(format!("SDK_{name}")).unwrap_or_else(|_| panic!("SDK_{name} is not set"))
}

fn run(test: impl AsyncFnOnce(Client) -> Result<()>) {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap();
    runtime
        .block_on(async {
            timeout(LONG, test(Client::new(&env("URLS"))?))
                .await
                .expect("the test hangs")
        })
        .unwrap();
}

async fn control(action: &'static str) {
    let request = move || {
        let mut socket =
            std::net::TcpStream::connect(env("CONTROL_URL").trim_start_matches("http://"))?;
        let mut reply = String::new();
        socket.write_all(format!("POST /{action} HTTP/1.0\r\n\r\n").as_bytes())?;
        socket.read_to_string(&mut reply).map(|_| reply)
    };
    assert!(
        tokio::task::spawn_blocking(request)
            .await
            .unwrap()
            .unwrap()
            .contains(" 204 ")
    );
}

#[track_caller]
fn fails<T>(result: Result<T>, code: &str, detail: &str) {
    let error = result.err().expect("expected an error");
    assert!(
        error.code() == code && error.detail().contains(detail),
        "{error}"
    );
}

#[test]
fn basic_keys() {
    run(async |client| {
        let keys = client.keys();
        let first = keys.put(b"k\xff", b"\xff").await?;
        let is = |operator, operand| Comparison::new(b"k\xff", operator, operand);
        assert_eq!(
            keys.transact(
                &[is(Operator::Equal, Operand::CreateRevision(0))],
                &[Write::put(b"k\xff", "no")]
            )
            .await?,
            None
        );
        let conditions = [
            is(Operator::Equal, Operand::ModRevision(first)),
            is(Operator::Less, Operand::Version(2)),
            is(Operator::Greater, Operand::Value(vec![1])),
            is(Operator::NotEqual, Operand::Lease(1)),
        ];
        assert_eq!(
            keys.transact(
                &conditions,
                &[Write::delete(b"k\xff"), Write::put("THEN", "")]
            )
            .await?,
            Some(first + 1)
        );
        assert_eq!(
            (
                keys.get(b"k\xff").await?,
                keys.get_at(b"k\xff", first).await?.unwrap().value
            ),
            (None, vec![0xff])
        );
        assert_eq!(
            (keys.delete("THEN").await?, keys.delete("THEN").await?),
            (true, false)
        );

        for key in ["big/1", "big/2", "big/3", "big/4", "big/5", "big/6", "big0"] {
            keys.put(key, vec![0; 1 << 20]).await?;
        }
        assert_eq!(
            (
                keys.range("big/").await?.1.len(),
                keys.delete_prefix("big").await?
            ),
            (6, 7)
        );

        let counter = Counter {
            min: Some(0),
            max: Some(400),
            ttl: Some(LONG),
        };
        let mut tasks = tokio::task::JoinSet::new();
        for keys in vec![keys.clone(); 200] {
            tasks.spawn(async move { keys.increment("n", 2, counter).await.unwrap() });
        }
        assert_eq!(tasks.join_all().await.iter().sum::<i64>(), 200 * 201);
        fails(keys.increment("n", 1, counter).await, "BOUNDS", "");
        Ok(())
    });
}

#[test]
fn basic_machines() {
    run(async |client| {
        let machines = client.machines();
        let ctx = json!({"n": 1});
        let payload = json!({"m": 2});
        machines.define("door", 1, DOOR).await?;
        let id = machines
            .create(
                "door",
                NewInstance {
                    ctx: Some(&ctx),
                    ..Default::default()
                },
            )
            .await?;
        let mut all = machines
            .watch(
                MachineFilter {
                    machine: Some("door"),
                    id: None,
                },
                None,
            )
            .await?;
        let mut one = machines
            .watch(
                MachineFilter {
                    machine: None,
                    id: Some(&id),
                },
                Some("0"),
            )
            .await?;
        fails(
            machines
                .apply(
                    &id,
                    "GO",
                    Event {
                        if_state: Some("b"),
                        ..Default::default()
                    },
                )
                .await,
            "CONFLICT",
            "",
        );
        let if_offset = Some(machines.get(&id).await?.offset);
        let transition = machines
            .apply(
                &id,
                "GO",
                Event {
                    payload: Some(&payload),
                    if_offset,
                    ..Default::default()
                },
            )
            .await?;
        let events = all.next().await?;
        assert_eq!(
            (
                &events[0].instance_id,
                &events[0].payload,
                &events[0].transition
            ),
            (&id, &payload, &transition)
        );
        assert_eq!(one.next().await?, events);
        let instance = machines.get(&id).await?;
        assert_eq!(
            (instance.state.as_str(), instance.ctx),
            ("b", json!({"n": 1, "m": 2}))
        );
        machines.delete(&id, None).await?;
        fails(machines.get(&id).await, "INSTANCE_NOT_FOUND", "");
        Ok(())
    });
}

#[test]
fn basic_worker() {
    run(async |client| {
        let queue = client.queue("work");
        let cancelled = Signal::default();
        let shared = (queue.clone(), cancelled.clone());
        let handler = move |job: Attempt| {
            let (queue, cancelled) = shared.clone();
            async move {
                match &job.payload[..] {
                    b"slow" => sleep(SHORT + Duration::from_secs(1)).await,
                    b"cancel" => {
                        queue.cancel(job.id).await.unwrap();
                        job.lost.wait().await;
                        cancelled.set();
                    }
                    b"flaky" if job.attempt == 1 => return Err("flaky"),
                    b"panic" => panic!("expected by the test"),
                    b"huge" => return Ok(vec![0; 2 << 20]),
                    _ => {}
                }
                Ok(job.payload)
            }
        };
        let options = WorkOptions {
            concurrency: 3,
            lease: SHORT,
            ..Default::default()
        };
        let stop = options.stop.clone();
        let worker_queue = queue.clone();
        let worker = tokio::spawn(async move { worker_queue.work(options, handler).await });
        let policy = Policy {
            max_attempts: Some(2),
            backoff: Some(Duration::from_millis(1)),
            ..Default::default()
        };
        for payload in ["slow", "cancel", "flaky", "panic", "huge"] {
            queue
                .add(
                    payload,
                    NewJob {
                        policy,
                        ..Default::default()
                    },
                )
                .await?;
        }
        use JobState::*;
        let expected = [
            (Completed, 1, Some("slow")),
            (Cancelled, 1, None),
            (Completed, 2, Some("flaky")),
            (Dead, 2, None),
            (Completed, 1, None),
        ];
        for (id, (state, attempt, result)) in (1..).zip(expected) {
            let job = queue.wait(id, None).await?.unwrap();
            assert_eq!(
                (job.state, job.attempt, job.result),
                (state, attempt, result.map(Vec::from))
            );
        }
        cancelled.wait().await;
        stop.set();
        worker.await.unwrap()?;
        assert!(
            queue
                .get(4)
                .await?
                .unwrap()
                .error
                .unwrap()
                .contains("expected by the test")
        );
        assert!(queue.retry(4).await?);
        assert_eq!(
            queue.wait(4, Some(Duration::ZERO)).await?.unwrap().state,
            Ready
        );
        assert_eq!(queue.wait(99, None).await?, None);

        assert_eq!(
            queue
                .schedule("s", "0 9 * * *", "", Some("Asia/Tokyo"), policy)
                .await?
                % 86_400_000,
            0
        );
        fails(
            queue.schedule("s", "61 * * * *", "", None, policy).await,
            "BADCRON",
            "61",
        );
        queue.unschedule("s").await
    });
}

#[test]
fn basic_lock_renews_and_reports_loss() {
    run(async |client| {
        let keys = client.keys();
        let lock = client.lock("l", SHORT, None).await?;
        let lease = client.lease(SHORT).await?;
        keys.put_leased("leased", "", lease.id()).await?;
        assert_eq!(keys.get("leased").await?.unwrap().lease, lease.id());
        client
            .call::<()>(cmd("LEASE.REVOKE").arg(lease.id()), false)
            .await?;
        fails(
            client
                .lock("l", LONG, Some(SHORT + Duration::from_secs(1)))
                .await,
            "HELD",
            "",
        );
        assert!(!lock.lost().is_set());
        keys.delete(lock.key()).await?;
        lock.lost().wait().await;
        lease.lost().wait().await;
        assert_eq!(
            keys.transact(&[lock.guard()], &[Write::put("fenced", "")])
                .await?,
            None
        );
        lease.close().await?;
        lock.close().await
    });
}

#[test]
fn connection_settings() {
    run(async |client| {
        let ping = async |urls: &str, tls, retry| {
            Client::with_options(
                urls,
                Options {
                    tls,
                    retry,
                    ..Default::default()
                },
            )?
            .call::<String>(&cmd("PING"), true)
            .await
        };
        let ca = || Tls::CaPem(std::fs::read(env("CA_FILE")).unwrap());
        assert_eq!(ping(&env("TLS_URLS"), ca(), LONG).await?, "PONG");
        fails(
            ping(&env("TLS_URLS"), Tls::SystemRoots, Duration::ZERO).await,
            "UNAVAILABLE",
            "certificate",
        );
        fails(
            ping(&env("TLS_URLS"), Tls::CaPem(Vec::new()), LONG).await,
            "INVALID",
            "no CA",
        );
        for (suffix, detail) in [
            ("shop", "expected a URL"),
            ("0", "same namespace"),
            ("?priority=high", "\"high\""),
            (",", "expected a URL"),
        ] {
            fails(Client::new(&(env("URLS") + suffix)), "INVALID", detail);
        }
        let unauthenticated = Client::new(&env("URLS").replace("secret", "wrong"))?;
        fails(
            unauthenticated
                .queue("q")
                .work(WorkOptions::default(), |_| async { Err("unreachable") })
                .await,
            "NOAUTH",
            "",
        );
        fails(
            client
                .call::<()>(cmd("CONFIG").arg("RESETSTAT"), false)
                .await,
            "NOPERM",
            "",
        );
        fails(client.call::<i64>(&cmd("PING"), true).await, "BADREPLY", "");
        Ok(())
    });
}

#[test]
fn node_priorities() {
    run(async |_| {
        let keys = Client::new(&env("RANKED_URLS"))?.keys();
        let mut used = Vec::new();
        for down in ["00", "b0", "00", "c0", "bc"] {
            used.extend(keys.get(format!("via_{down}")).await?.unwrap().value);
        }
        assert_eq!(used, b"bccba");
        Ok(())
    });
}

#[test]
fn only_idempotent_requests_are_repeated() {
    run(async |client| {
        let lossy = Client::new(&env("LOSSY_URL"))?;
        fails(
            lossy
                .keys()
                .increment("lose_count", 1, Counter::default())
                .await,
            "UNKNOWN",
            "KV.INCR",
        );
        assert_eq!(client.keys().get("lose_count").await?.unwrap().value, b"1");
        fails(
            lossy.queue("once").add("lose_add", NewJob::default()).await,
            "UNKNOWN",
            "",
        );
        assert_eq!(
            lossy
                .queue("once")
                .add(
                    "",
                    NewJob {
                        key: Some("lose_key"),
                        ..Default::default()
                    }
                )
                .await?,
            2
        );
        lossy.machines().define("lossy", 1, DOOR).await?;
        let id = lossy
            .machines()
            .create("lossy", NewInstance::default())
            .await?;
        assert!(
            lossy
                .machines()
                .apply(
                    &id,
                    "GO",
                    Event {
                        key: Some("lose_apply"),
                        ..Default::default()
                    }
                )
                .await?
                .replayed
        );
        Ok(())
    });
}

#[test]
fn a_lost_fill_lease_is_not_awaited() {
    run(async |_| {
        let cache = Client::new(&env("LOSSY_URL"))?.cache();
        let options = CacheOptions::new(LONG).lease(2 * LONG).wait(2 * LONG);
        let compute = async || Ok::<_, Error>(b"own".to_vec());
        let value = cache.get_or_compute("lose_fill", &options, compute).await?;
        assert_eq!(value, b"own");
        assert!(!cache.delete("lose_fill").await?);
        Ok(())
    });
}

#[test]
fn compaction() {
    run(async |client| {
        let keys = client.keys();
        let mut watch = keys.watch("c/", None).await?;
        let mut mirror = keys.mirror("c/");
        assert!(mirror.next().await?.is_empty());
        keys.transact(&[], &[Write::put("c/a", ""), Write::put("c/b", "")])
            .await?;
        assert_eq!(mirror.next().await?.len(), 2);
        keys.delete("c/a").await?;
        control("compact").await;
        fails(watch.next().await, "COMPACTED", "");
        assert_eq!(mirror.next().await?.keys().collect::<Vec<_>>(), [b"c/b"]);
        Ok(())
    });
}

#[test]
fn dropping_leaves_no_reply_or_lock() {
    run(async |client| {
        assert!(
            timeout(
                Duration::from_millis(100),
                client.call::<Value>(cmd("BLPOP").arg(("nothing", 0)), false)
            )
            .await
            .is_err()
        );
        assert_eq!(
            client
                .call::<String>(cmd("ECHO").arg("fresh"), true)
                .await?,
            "fresh"
        );

        let holder = client.lock("d", LONG * 2, None).await?;
        let mut contenders = client.keys().mirror("d/");
        let waiter = tokio::spawn(async move { client.lock("d", LONG * 2, None).await.map(drop) });
        while contenders.next().await?.len() != 2 {}
        waiter.abort();
        assert_eq!(
            contenders.next().await?.keys().collect::<Vec<_>>(),
            [holder.key()]
        );
        let lost = holder.lost().clone();
        drop(holder);
        assert!(lost.is_set() && contenders.next().await?.is_empty());
        Ok(())
    });
}

#[test]
fn loss_is_reported_while_a_renewal_hangs() {
    run(async |_| {
        let long_retry = Client::with_options(
            &env("URLS"),
            Options {
                timeout: LONG * 2,
                ..Default::default()
            },
        )?;
        let lock = long_retry.lock("cut", SHORT, None).await?;
        assert!(!lock.lost().is_set());
        control("freeze").await;
        lock.lost().wait().await;
        control("heal").await;
        Ok(())
    });
}

#[test]
fn failover() {
    run(async |client| {
        let keys = client.keys();
        let machines = client.machines();
        let queue = client.queue("f");
        machines.define("f", 1, DOOR).await?;
        let id = machines.create("f", NewInstance::default()).await?;
        let mut events = machines
            .watch(
                MachineFilter {
                    machine: Some("f"),
                    id: None,
                },
                None,
            )
            .await?;
        let mut watch = keys.watch("f/", None).await?;
        let lock = client.lock("f-lock", LONG, None).await?;
        let worker = queue.clone();
        tokio::spawn(async move {
            worker
                .work(WorkOptions::default(), |job| async {
                    Ok::<_, Error>(job.payload)
                })
                .await
        });
        for fault in ["kill", "freeze"] {
            let before = keys.put("f/key", "").await?;
            control(fault).await;
            let job = queue
                .add(
                    fault,
                    NewJob {
                        key: Some(fault),
                        ..Default::default()
                    },
                )
                .await?;
            let after = keys
                .transact(&[lock.guard()], &[Write::delete("f/key")])
                .await?;
            std::assert_matches!(&watch.next().await?[..],
                [Change::Put(entry)] if entry.mod_revision == before);
            std::assert_matches!(&watch.next().await?[..],
                [Change::Delete(entry)] if Some(entry.mod_revision) == after);
            let transition = machines
                .apply(
                    &id,
                    "GO",
                    Event {
                        key: Some(fault),
                        ..Default::default()
                    },
                )
                .await?;
            assert_eq!(
                events
                    .next()
                    .await?
                    .iter()
                    .map(|event| event.transition.offset)
                    .collect::<Vec<_>>(),
                [transition.offset]
            );
            assert_eq!(
                queue.wait(job, None).await?.unwrap().result,
                Some(fault.into())
            );
            control("heal").await;
        }
        assert!(!lock.lost().is_set());
        lock.close().await
    });
}
