//! Checks that the results expose a 100 ms stall of the target, which is the generator's main
//! purpose.
//!
//! Times have only lower bounds, so that a slow machine cannot fail them. The stall covers several
//! percent of the intended starts, which raises the open loop's p99 and p99.9 to most of 100 ms. It
//! affects only one sent request per connection, far below one percent, so service time and a
//! closed loop do not show it.

use std::time::Duration;

use crate::{bench, fake};

const STALL: Duration = Duration::from_millis(100);

/// A server that pauses once for [`STALL`], at request number `at`.
fn stalling(at: u64) -> u16 {
    let mut count = 0;
    fake::resp(move |args| {
        if args[0] == b"INFO" {
            return Some(b"$0\r\n\r\n".to_vec());
        }
        count += 1;
        if count == at {
            std::thread::sleep(STALL);
        }
        Some(b"$-1\r\n".to_vec())
    })
}

const LOAD: &str = "--ratio 1:0 --connections 4 --warmup 0 --spin 0";

#[test]
fn open_loop_shows_stall_that_closed_loop_hides() {
    // 100 ms at 2000/s is 200 of 3000 intended starts.
    let open = bench(&format!(
        "--port {} --rate 2000 --duration 1500ms {LOAD}",
        stalling(1_000)
    ));
    assert_eq!(open.status, 0);
    assert_eq!(open.number("/total/ops"), 3_000.0);
    let response =
        |percentile: &str| open.number(&format!("/total/response/latency_us/{percentile}"));
    let service =
        |percentile: &str| open.number(&format!("/total/service/latency_us/{percentile}"));
    assert!(response("p99_9") >= 50_000.0, "p99.9 {}", response("p99_9"));
    assert!(response("p99") >= 50_000.0, "p99 {}", response("p99"));
    assert!(response("max") >= 95_000.0);
    // At most one request per connection was in flight during the stall: 4 of 3000, or 0.13 %.
    assert!(
        service("p99") < response("p99"),
        "service {} response {}",
        service("p99"),
        response("p99")
    );

    let closed = bench(&format!(
        "--port {} --closed --requests 3000 {LOAD}",
        stalling(1_000)
    ));
    assert_eq!(closed.status, 0);
    assert_eq!(closed.number("/total/ops"), 3_000.0);
    // A closed loop counts no wait before a send, so the stall reaches only the requests in flight:
    // the maximum, but not the p99.
    assert_eq!(
        closed.json["total"]["response"]["latency_us"],
        closed.json["total"]["service"]["latency_us"]
    );
    let p99 = closed.number("/total/response/latency_us/p99");
    let max = closed.number("/total/response/latency_us/max");
    assert!(max >= 95_000.0, "the stall occurred");
    assert!(
        p99 < max,
        "closed loop with the same stall: p99 {p99}, max {max}"
    );
}

#[test]
fn warmup_backlog_is_skipped() {
    // The server stalls for the first 900 ms, so the warm-up's requests are still due when
    // measurement begins.
    let began = std::time::Instant::now();
    let port = fake::resp(move |args| {
        if args[0] == b"GET" {
            std::thread::sleep(Duration::from_millis(900).saturating_sub(began.elapsed()));
        }
        Some(b"$-1\r\n".to_vec())
    });
    let run = bench(&format!(
        "--port {port} --ratio 1:0 --connections 2 --warmup 500ms --rate 1000 --duration 500ms"
    ));
    assert_eq!(run.number("/total/ops"), 500.0);
    assert_eq!(run.number("/generator/offered_ops"), 500.0);
}

#[test]
fn stall_shows_with_epoll_and_poisson_arrivals() {
    let open = bench(&format!(
        "--port {} --rate 2000 --duration 1500ms --io epoll --arrivals poisson --threads 2 {LOAD}",
        stalling(1_000)
    ));
    assert_eq!(open.json["generator"]["io"], "epoll");
    assert!(open.number("/total/response/latency_us/p99_9") >= 50_000.0);
}

#[test]
fn unanswered_requests_are_recorded_and_reported() {
    // The server answers only 100 requests; the other 900 wait until the run abandons them.
    let mut count = 0;
    let port = fake::resp(move |args| {
        if args[0] == b"INFO" {
            return Some(b"$0\r\n\r\n".to_vec());
        }
        count += 1;
        Some(if count <= 100 {
            b"$-1\r\n".to_vec()
        } else {
            Vec::new()
        })
    });
    let run = bench(&format!(
        "--port {port} --rate 1000 --duration 1s --drain 100ms --slo p50<20ms {LOAD}"
    ));
    assert_eq!(run.status, 3, "the SLO is missed");
    assert_eq!(run.number("/total/ops"), 100.0);
    assert_eq!(run.number("/total/unfinished"), 900.0);
    assert_eq!(run.number("/generator/offered_ops"), 1_000.0);
    assert!(run.number("/total/response/latency_us/p90") >= 100_000.0);
    assert!(run.json["notes"].to_string().contains("were unfinished"));
}
