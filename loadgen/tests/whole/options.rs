//! Checks each workload and pacing option against the requests that the server receives.

use std::sync::{Arc, Mutex};

use crate::{bench, fake};

#[test]
fn loaded_keys_are_read_and_verified() {
    for io in ["auto", "epoll"] {
        let (port, store) = fake::resp_store();
        let run = bench(&format!(
            "--port {port} --load --keys 500 --value-size 10:50,20000:50 --ratio 3:1 --verify=100% \
             --closed --requests 2000 --connections 6 --pipeline 5 --threads 2 --warmup 0 --io {io}"
        ));
        assert_eq!(run.status, 0);
        assert_eq!(run.number("/total/ops"), 2_000.0);
        let gets = run.number("/operations/get/ops");
        let sets = run.number("/operations/set/ops");
        assert_eq!(gets + sets, 2_000.0);
        assert!((1_350.0..1_650.0).contains(&gets), "{gets} of 2000 at 3:1");
        assert_eq!(run.number("/reads/hits"), gets, "every key was loaded");
        assert_eq!(run.number("/reads/verified"), gets);
        assert_eq!(run.number("/reads/mismatched"), 0.0);
        let store = store.lock().unwrap();
        assert_eq!(store.values.len(), 500);
        assert!(
            store
                .values
                .keys()
                .all(|key| key.starts_with(b"key:") && key.len() == 16)
        );
        assert!(
            store
                .values
                .values()
                .all(|value| value.len() == 10 || value.len() == 20_000)
        );
        assert_eq!(store.verbs["SET"] as f64, 500.0 + sets);
    }
}

#[test]
fn request_counts_and_rates_are_exact() {
    let (port, store) = fake::resp_store();
    let run = bench(&format!(
        "--port {port} --ratio 0:1 --rate 3k --duration 1s --warmup 0 --pipeline 10 --ttl 10s:50%"
    ));
    assert_eq!(run.number("/total/ops"), 3_000.0);
    assert_eq!(store.lock().unwrap().verbs["SET"], 3_000);
    let expiring = store.lock().unwrap().expiring;
    assert!(
        (1_300..1_700).contains(&expiring),
        "{expiring} of 3000 at 50 %"
    );
    let run = bench(&format!(
        "--port {port} --ratio 0:1 --rate 5k --requests 777 --warmup 100ms --threads 3"
    ));
    assert_eq!(run.number("/total/ops"), 777.0);
    let run = bench(&format!(
        "--port {port} --ratio 0:1 --ramp 1k..3k --duration 1s --warmup 0"
    ));
    assert_eq!(run.number("/total/ops"), 2_000.0);
}

#[test]
fn every_operation_kind_is_sent() {
    let (port, store) = fake::resp_store();
    let mix = "get=1,set=1,del=1,incr=1,mget=1,mset=1,exists=1,expire=1,ttl=1,ping=1";
    let run = bench(&format!(
        "--port {port} --mix {mix} --closed --requests 3000 --keys 100 --warmup 0 --resp3 \
         --verify=100%"
    ));
    assert_eq!(run.status, 0);
    assert_eq!(run.number("/total/ops"), 3_000.0);
    assert_eq!(run.number("/total/errors"), 0.0);
    assert_eq!(run.number("/reads/mismatched"), 0.0);
    let store = store.lock().unwrap();
    for verb in [
        "GET", "SET", "DEL", "INCR", "MGET", "MSET", "EXISTS", "PEXPIRE", "PTTL", "PING", "HELLO",
    ] {
        assert!(
            store.verbs.contains_key(verb),
            "{verb} in {:?}",
            store.verbs
        );
    }
}

#[test]
fn custom_command_runs_alone_or_in_mix() {
    let (port, store) = fake::resp_store();
    let run = bench(&format!(
        "--port {port} --command 'SET __key__ <__data__>' --value-size 3 --keys 50 --closed \
         --requests 1000 --warmup 0 --pipeline 7"
    ));
    assert_eq!(run.status, 0);
    assert_eq!(run.number("/operations/command/ops"), 1_000.0);
    assert_eq!(run.json["settings"]["command"], "SET __key__ <__data__>");
    let values = store.lock().unwrap().values.clone();
    assert!(
        values.keys().all(|key| key.starts_with(b"key:"))
            && values.values().all(|value| value.len() == 5)
    );
    let run = bench(&format!(
        "--port {port} --command 'EXISTS a' --mix command=1,get=1 --closed --requests 1000 \
         --warmup 0"
    ));
    let asked = store.lock().unwrap().verbs["EXISTS"] as f64;
    assert_eq!(run.number("/operations/command/ops"), asked);
    assert_eq!(run.number("/operations/get/ops"), 1_000.0 - asked);
    // Error replies are counted as for any other operation.
    let run = bench(&format!(
        "--port {port} --command 'NOSUCH a' --closed --requests 100 --warmup 0"
    ));
    assert_eq!((run.status, run.number("/errors/count")), (1, 100.0));
}

#[test]
fn ycsb_workloads_send_expected_operations() {
    for (name, kinds) in [
        ("a", &["read", "update"][..]),
        ("b", &["read", "update"]),
        ("c", &["read"]),
        ("d", &["read", "insert"]),
        ("e", &["scan", "insert"]),
        ("f", &["read", "read_modify_write"]),
    ] {
        let (port, store) = fake::resp_store();
        let run = bench(&format!(
            "--port {port} --ycsb {name} --load --keys 300 --closed --requests 1000 --warmup 0 \
             --pipeline 3 --connections 5"
        ));
        assert_eq!(run.status, 0, "{name}");
        assert_eq!(run.number("/total/ops"), 1_000.0, "{name}");
        let found: Vec<&String> = run.json["operations"].as_object().unwrap().keys().collect();
        let mut expected = kinds.to_vec();
        expected.sort_unstable();
        assert_eq!(found, expected, "{name}");
        let store = store.lock().unwrap();
        assert!(store.values.values().all(|value| value.len() == 1_000));
        let inserted = run.json["operations"]
            .get("insert")
            .map_or(0.0, |line| line["ops"].as_f64().unwrap());
        assert_eq!(
            store.values.len() as f64,
            300.0 + inserted,
            "{name}: inserts are new keys"
        );
        if name == "f" {
            let reads = run.number("/operations/read/ops");
            let cycles = run.number("/operations/read_modify_write/ops");
            assert_eq!(store.verbs["GET"] as f64, reads + cycles);
            assert_eq!(store.verbs["SET"] as f64, 300.0 + cycles);
        }
    }
}

#[test]
fn memcached_protocol_is_supported() {
    let store = Arc::new(Mutex::new(fake::Store::default()));
    let server_store = store.clone();
    let port = fake::memcached(move |args| Some(server_store.lock().unwrap().memcached(args)));
    let run = bench(&format!(
        "--protocol memcached --port {port} --load --keys 200 --mix \
         get=5,set=3,del=0.1,incr=1,mget=1,expire=1,ping=1 --ttl 1500ms --closed --requests 2000 \
         --warmup 0 --verify=100% --pipeline 4"
    ));
    assert_eq!(run.status, 0);
    assert_eq!(
        (run.number("/total/ops"), run.number("/total/errors")),
        (2_000.0, 0.0)
    );
    assert!(run.number("/reads/hits") > 500.0);
    assert!(run.number("/reads/verified") > 500.0);
    assert_eq!(run.number("/reads/mismatched"), 0.0);
    assert_eq!(run.json["environment"]["target"]["software"], "memcached");
    assert!(store.lock().unwrap().expiring > 0);
}

#[test]
fn rate_is_calibrated_by_default() {
    let (port, _) = fake::resp_store();
    let run = bench(&format!(
        "--port {port} --duration 200ms --warmup 0 --keys 10 --pipeline 10"
    ));
    assert_eq!(run.status, 0);
    assert_eq!(run.json["settings"]["loop_kind"], "open");
    let rate = run.number("/settings/rate_ops_s");
    assert!(rate > 1.0);
    // The schedule offers its rate regardless of machine speed: nothing is dropped.
    let offered = run.number("/generator/offered_ops");
    assert!((offered - rate * 0.2).abs() <= 11.0, "{offered} for {rate}");
}

#[test]
fn knee_is_found_and_reported() {
    let (port, _) = fake::resp_store();
    let run = bench(&format!(
        "--port {port} --ramp 200..400 --find-knee --slo p50<1h --step 100ms --keys 10"
    ));
    let steps = run.json["knee"]["steps"].as_array().unwrap();
    assert_eq!(steps[0]["rate_ops_s"], 200.0);
    // A slow machine may fail any step, but only by falling behind its rate. The knee is the
    // highest rate that passed.
    let mut best: Option<f64> = None;
    for step in steps {
        let rate = step["rate_ops_s"].as_f64().unwrap();
        assert!((200.0..=400.0).contains(&rate), "{step}");
        if step["met"] == true {
            best = Some(best.map_or(rate, |best| best.max(rate)));
        } else {
            assert!(step["throughput_ops_s"].as_f64().unwrap() < rate, "{step}");
        }
    }
    assert_eq!(run.json["knee"]["rate_ops_s"].as_f64(), best);
    assert_eq!(run.json["knee"]["beyond"], best == Some(400.0));
    assert_eq!(run.status, if best.is_some() { 0 } else { 3 });
    let run = bench(&format!(
        "--port {port} --ramp 200..400 --find-knee --slo p50<1ns --step 100ms --keys 10"
    ));
    assert_eq!(run.status, 3);
    assert!(run.json["knee"]["rate_ops_s"].is_null());
}

#[test]
fn writes_all_output_formats() {
    let (port, _) = fake::resp_store();
    let folder = std::env::temp_dir().join(format!("corewheel-forms-{}", std::process::id()));
    std::fs::create_dir_all(&folder).unwrap();
    let at = |name: &str| folder.join(name).display().to_string();
    let run = bench(&format!(
        "--port {port} --load --closed --requests 500 --warmup 0 --slo p99<1h --markdown {} --svg \
         {} --hdr {}",
        at("a.md"),
        at("a.svg"),
        at("a.hlog")
    ));
    assert_eq!(run.status, 0);
    assert_eq!(run.json["slo"]["met"], true);
    assert_eq!(run.json["environment"]["target"]["version"], "9.9.9");
    assert!(
        !run.json["environment"]["machine"]["kernel"]
            .as_str()
            .unwrap()
            .is_empty()
    );
    let read = |name: &str| std::fs::read_to_string(folder.join(name)).unwrap();
    assert!(read("a.md").starts_with("| operation |"));
    assert!(read("a.svg").starts_with("<svg"));
    assert!(read("a.hlog").contains("Tag=response"));
    std::fs::remove_dir_all(&folder).unwrap();
}
