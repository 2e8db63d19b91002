//! Downloads and uploads that are cut. A retry time of zero stands for a transfer that has
//! outlasted it.

use super::stand_in::{self, Request, StandIn, ok, response};
use crate::upload::{PART_BYTES_MIN, PARTS_IN_FLIGHT_MAX};
use crate::{Bucket, StoreError};
use std::collections::BTreeMap;
use std::io::Read;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Condvar, Mutex};
use std::time::Duration;

const OBJECT_BYTES: usize = 1000;
const HANG_TIMEOUT: Duration = Duration::from_secs(120);
const CREATED: &str = "<InitiateMultipartUploadResult><UploadId>1</UploadId>\
                       </InitiateMultipartUploadResult>";
const COMPLETED: &str = "<CompleteMultipartUploadResult><ETag>1</ETag>\
                         </CompleteMultipartUploadResult>";

fn open(store: &StandIn) -> Bucket {
    let environment = store.environment(&[
        ("AWS_ACCESS_KEY_ID", "dummy"),
        ("AWS_SECRET_ACCESS_KEY", "dummy"),
        ("AWS_UNSIGNED_PAYLOAD", "true"),
    ]);
    stand_in::open("s3://things", &environment, Duration::ZERO).unwrap()
}

fn object() -> Vec<u8> {
    (0..OBJECT_BYTES).map(|at| (at % 251) as u8).collect()
}

/// `plan` gives the version and the number of bytes that a request for an offset receives.
fn serve_object(plan: fn(usize) -> (u8, usize)) -> StandIn {
    StandIn::start(move |request| {
        let range = request.headers.get("range");
        let offset = range.map_or(0, |range| {
            let (first, _) = range["bytes=".len()..].split_once('-').unwrap();
            first.parse().unwrap()
        });
        let (version, sent_bytes) = plan(offset);
        let headers = format!(
            "ETag: \"{version}\"\r\nContent-Range: bytes {offset}-{}/{OBJECT_BYTES}\r\n",
            OBJECT_BYTES - 1
        );
        let status = if range.is_some() { 206 } else { 200 };
        let mut whole = response(status, &headers, &object()[offset..]);
        whole.truncate(whole.len() - (OBJECT_BYTES - offset).saturating_sub(sent_bytes));
        whole
    })
}

#[test]
fn a_download_resumes_whenever_it_is_cut() {
    let store = serve_object(|_| (1, 50));
    let mut read = Vec::new();
    let mut download = open(&store).read("object").unwrap();
    download.read_to_end(&mut read).unwrap();
    assert_eq!(read, object());
    assert_eq!(store.lines().len(), OBJECT_BYTES / 50);
}

#[test]
fn a_download_without_progress_fails_and_never_looks_complete() {
    let store = serve_object(|offset| (1, if offset == 0 { 50 } else { 0 }));
    let mut download = open(&store).read("object").unwrap();
    for _ in 0..2 {
        assert!(download.read_to_end(&mut Vec::new()).is_err());
    }
    assert_eq!(store.lines().len(), 2);
}

#[test]
fn a_download_does_not_mix_two_versions() {
    let store = serve_object(|offset| (if offset == 0 { 1 } else { 2 }, 600));
    let mut read = Vec::new();
    let mut download = open(&store).read("object").unwrap();
    let error = download.read_to_end(&mut read).unwrap_err();
    assert!(error.to_string().contains("was replaced"), "{error}");
    assert_eq!(read.len(), 600);
}

/// Each part is filled with its number, which starts at 1.
fn upload(store: &StandIn, parts: u8) -> Result<(), StoreError> {
    let bytes_max = u64::from(parts) * PART_BYTES_MIN as u64;
    open(store).write("object", bytes_max, |out| {
        (1..=parts)
            .try_for_each(|number| out.write_all(&vec![number; PART_BYTES_MIN]))
            .map_err(|_| StoreError::new("the writer failed"))
    })
}

/// Answers all but the requests for parts. Returns the list of parts that completed the upload.
fn serve_upload(
    put_part: impl Fn(u8) -> Vec<u8> + Send + Sync + 'static,
) -> (StandIn, Arc<Mutex<String>>) {
    let completion = Arc::new(Mutex::new(String::new()));
    let recorded = completion.clone();
    let store = StandIn::start(move |Request { line, body, .. }| {
        if line.starts_with("PUT") {
            assert!(line.contains(&format!("partNumber={}&", body[0])), "{line}");
            put_part(body[0])
        } else if line.contains("?uploads") {
            ok(CREATED)
        } else {
            *recorded.lock().unwrap() = String::from_utf8(body.clone()).unwrap();
            ok(COMPLETED)
        }
    });
    (store, completion)
}

fn stored(number: u8) -> Vec<u8> {
    response(200, &format!("ETag: part{number}\r\n"), "")
}

#[test]
fn parts_are_sent_in_parallel_and_completed_in_order() {
    // For each part that has arrived, whether it was answered.
    let parts = Arc::new((Mutex::new(BTreeMap::new()), Condvar::new()));
    let (store, completion) = serve_upload(move |number| {
        let (answered, changed) = &*parts;
        let mut answered = answered.lock().unwrap();
        answered.insert(number, false);
        let in_flight = answered.values().filter(|answered| !**answered).count();
        assert!(in_flight <= PARTS_IN_FLIGHT_MAX);
        changed.notify_all();
        // No part is answered before four have arrived, and the first is answered last.
        let awaited = if number == 1 { 6 } else { PARTS_IN_FLIGHT_MAX };
        let (mut answered, wait) = changed
            .wait_timeout_while(answered, HANG_TIMEOUT, |all| all.len() < awaited)
            .unwrap();
        assert!(!wait.timed_out());
        answered.insert(number, true);
        stored(number)
    });
    upload(&store, 6).unwrap();
    let completion = completion.lock().unwrap();
    let tags = completion.split("<ETag>part").skip(1);
    assert_eq!(tags.map(|tag| &tag[..1]).collect::<String>(), "123456");
}

#[test]
fn a_slow_part_that_is_cut_is_sent_again() {
    let was_cut = AtomicBool::new(false);
    let (store, completion) = serve_upload(move |number| {
        if number == 2 && !was_cut.swap(true, Ordering::Relaxed) {
            return Vec::new();
        }
        stored(number)
    });
    upload(&store, 2).unwrap();
    assert!(completion.lock().unwrap().contains("part2"));
}

#[test]
fn a_denied_part_aborts_the_upload() {
    let (store, _) = serve_upload(|number| match number {
        2 => response(403, "", "<Error><Code>AccessDenied</Code></Error>"),
        _ => stored(number),
    });
    let error = upload(&store, 6).unwrap_err();
    assert!(error.to_string().contains("AccessDenied"), "{error}");
    let mut others = store.lines();
    others.retain(|line| !line.starts_with("PUT") && !line.contains("?uploads"));
    assert_eq!(others, ["DELETE /things/object?uploadId=1"]);
}
