//! These tests also run in a sharded cluster.

use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use corewheel::{Cache, CacheOptions};
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::run;

/// Longer than a test's time limit, so that no test passes through an expiry.
const LONG: Duration = Duration::from_secs(600);
const BROKEN: &str = "the database is down";

type Computed = Result<Vec<u8>, Box<dyn std::error::Error + Send + Sync>>;

fn tagged(tag: &str) -> CacheOptions {
    CacheOptions::new(LONG).lease(LONG).wait(LONG).tags([tag])
}

async fn constant(value: impl ToString) -> Computed {
    Ok(value.to_string().into_bytes())
}

async fn broken() -> Computed {
    Err(BROKEN.into())
}

/// Returns the value or the error's text.
async fn get_with(
    cache: &Cache,
    key: &str,
    options: CacheOptions,
    compute: impl Future<Output = Computed>,
) -> String {
    match cache.get_or_compute(key, &options, || compute).await {
        Ok(value) => String::from_utf8(value).unwrap(),
        Err(error) => error.to_string(),
    }
}

/// The key is also the value's tag.
async fn get(cache: &Cache, key: &str, compute: impl Future<Output = Computed>) -> String {
    get_with(cache, key, tagged(key), compute).await
}

#[test]
fn concurrent_misses_compute_once_after_a_failure() {
    run(async |client| {
        let calls = Arc::new(AtomicUsize::new(0));
        let mut tasks = JoinSet::new();
        for (cache, calls) in vec![(client.cache(), calls.clone()); 100] {
            tasks.spawn(async move {
                let compute = async {
                    // This call queues behind the first request of every other caller.
                    cache.delete("rust/absent").await?;
                    match calls.fetch_add(1, Ordering::Relaxed) {
                        0 => broken().await,
                        _ => constant("value").await,
                    }
                };
                get(&cache, "rust/once", compute).await
            });
        }
        let mut results = tasks.join_all().await;
        results.sort();
        assert_eq!(results[0], BROKEN);
        assert_eq!(results[1..], ["value"; 99]);
        assert_eq!(calls.load(Ordering::Relaxed), 2);
        Ok(())
    });
}

#[test]
fn an_overtaken_fill_is_not_stored() {
    run(async |client| {
        let (cache, key) = (&client.cache(), "rust/overtaken");
        let delete = async { constant(cache.delete(key).await?).await };
        assert_eq!(get(cache, key, delete).await, "false");
        let invalidate = async { constant(cache.invalidate([key], None).await?).await };
        assert_eq!(get(cache, key, invalidate).await, "0");
        assert_eq!(get(cache, key, constant("")).await, "");
        assert_eq!(get(cache, key, broken()).await, "");
        assert!(cache.delete(key).await?);
        Ok(())
    });
}

#[test]
fn a_caller_without_the_lease_stores_nothing() {
    run(async |client| {
        let (cache, key) = (&client.cache(), "rust/waiting");
        let compute = async {
            for wait_ms in [0, 20] {
                let options = tagged(key).wait(Duration::from_millis(wait_ms));
                let value = get_with(cache, key, options, constant(wait_ms)).await;
                assert_eq!(value, wait_ms.to_string());
            }
            constant("holder").await
        };
        assert_eq!(get(cache, key, compute).await, "holder");
        assert_eq!(get(cache, key, broken()).await, "holder");
        Ok(())
    });
}

#[test]
fn stale_values() {
    run(async |client| {
        let (cache, key) = (&client.cache(), "rust/stale");
        let refill = async || constant(format!("after {}", get(cache, key, broken()).await)).await;
        let options = CacheOptions::new(Duration::from_millis(1)).stale(LONG);
        get_with(cache, key, options, constant("old")).await;
        sleep(Duration::from_millis(10)).await;
        assert_eq!(get(cache, key, broken()).await, BROKEN);
        assert_eq!(get(cache, key, refill()).await, "after old");
        assert_eq!(cache.invalidate([key], Some(LONG)).await?, 1);
        assert_eq!(get(cache, key, refill()).await, "after after old");
        Ok(())
    });
}

#[test]
fn tags() {
    run(async |client| {
        let cache = &client.cache();
        let fill = async |value: &str| {
            let mut values = String::new();
            for index in 0..20 {
                let options = tagged(&format!("rust{}", index % 2));
                let key = format!("rust/{index}");
                values += &get_with(cache, &key, options, constant(value)).await;
            }
            values
        };
        fill("o").await;
        assert_eq!(cache.invalidate(["rust0", "unused"], None).await?, 10);
        assert_eq!(cache.invalidate([""; 0], None).await?, 0);
        assert_eq!(fill("n").await, "no".repeat(10));
        Ok(())
    });
}

#[test]
fn an_error_or_a_drop_releases_the_lease() {
    run(async |client| {
        let (cache, key) = (client.cache(), "rust/released");
        let no_ttl = CacheOptions::new(Duration::ZERO).lease(LONG);
        let error = get_with(&cache, key, no_ttl, constant("")).await;
        assert!(error.starts_with("ERR invalid expire"), "{error}");
        let (started, has_started) = oneshot::channel();
        let hang = async {
            started.send(()).unwrap();
            pending().await
        };
        let holder = tokio::spawn(async move { get(&cache, key, hang).await });
        has_started.await.unwrap();
        holder.abort();
        assert_eq!(get(&client.cache(), key, constant("value")).await, "value");
        Ok(())
    });
}
