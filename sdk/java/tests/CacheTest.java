package io.corewheel;

import static java.nio.charset.StandardCharsets.ISO_8859_1;
import static java.time.Duration.ZERO;
import static java.time.Duration.ofMillis;

import java.io.IOException;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Collections;
import java.util.List;
import java.util.concurrent.Callable;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.Executors;
import java.util.concurrent.atomic.AtomicInteger;

/** These tests need the servers that ci/sdk/suite.py starts: a replica set, or a sharded cluster. */
final class CacheTest {
    /** Longer than the suite's time limit, so that no test passes through an expiry. */
    private static final Duration LONG = Duration.ofMinutes(10);
    private static final CacheOptions OPTIONS = CacheOptions.ttl(LONG).withLease(LONG).withWait(LONG);
    private static final Cache cache =
        new Client(List.of(System.getenv("SDK_HTTP_URLS").split(",")), "4", "Bearer " + System.getenv("SDK_TOKEN")).cache();

    public static void main(String[] arguments) throws Exception {
        concurrentMissesComputeOnceAfterAFailure();
        overtakenFillIsNotStored();
        callerWithoutTheLeaseStoresNothing();
        staleValues();
        tags();
        leaseIsReleasedOnEveryExit();
    }

    private static void concurrentMissesComputeOnceAfterAFailure() throws Exception {
        var started = new CountDownLatch(16);
        var calls = new AtomicInteger();
        Callable<String> request = () -> {
            started.countDown();
            return cached("java/once", () -> {
                started.await();
                return calls.incrementAndGet() == 1 ? broken() : "\u00ff";
            });
        };
        var pool = Executors.newFixedThreadPool(16);
        var results = new ArrayList<String>();
        try {
            for (var result : pool.invokeAll(Collections.nCopies(16, request))) results.add(result.get());
        } finally {
            pool.shutdown();
        }
        equal(Collections.frequency(results, "IOException"), 1);
        equal(Collections.frequency(results, "\u00ff"), 15);
        equal(calls.get(), 2);
    }

    private static void overtakenFillIsNotStored() {
        String key = "java/overtaken";
        equal(cached(key, () -> cache.delete(key)), "false");
        equal(cached(key, () -> cache.invalidate(key)), "0");
        equal(List.of(cached(key, () -> ""), cached(key, CacheTest::broken), cache.delete(key)), List.of("", "", true));
    }

    private static void callerWithoutTheLeaseStoresNothing() {
        String key = "java/waiting";
        Callable<String> both = () ->
            cached(key, OPTIONS.withWait(ZERO), () -> "a") + cached(key, OPTIONS.withWait(ofMillis(20)), () -> "b");
        equal(List.of(cached(key, both), cached(key, CacheTest::broken)), List.of("ab", "ab"));
    }

    private static void staleValues() throws InterruptedException {
        String key = "java/stale";
        Callable<String> refill = () -> "after " + cached(key, CacheTest::broken);
        cached(key, CacheOptions.ttl(ofMillis(1)).withStale(LONG), () -> "old");
        Thread.sleep(10);
        equal(List.of(cached(key, CacheTest::broken), cached(key, refill)), List.of("IOException", "after old"));
        equal(List.of(cache.markStale(LONG, key), cached(key, refill)), List.of(1L, "after after old"));
    }

    private static void tags() {
        fill("o");
        equal(List.of(cache.invalidate("java0", "unused"), cache.invalidate(), fill("n")), List.of(10L, 0L, "no".repeat(10)));
    }

    private static String fill(String value) {
        var values = new StringBuilder();
        for (int index = 0; index < 20; index++) values.append(cached("java/" + index, OPTIONS.withTags("java" + index % 2), () -> value));
        return values.toString();
    }

    private static void leaseIsReleasedOnEveryExit() {
        String key = "java/released";
        equal(cached(key, CacheOptions.ttl(ZERO).withLease(LONG), () -> "no TTL"), "CorewheelException");
        Callable<String> interrupted = () -> {
            Thread.currentThread().interrupt();
            return broken();
        };
        equal(List.of(cached(key, interrupted), Thread.interrupted()), List.of("IOException", true));
        equal(cached(key, () -> "value"), "value");
    }

    private static void equal(Object actual, Object expected) {
        if (!actual.equals(expected)) throw new AssertionError("got " + actual + ", expected " + expected);
    }

    private static String broken() throws IOException {
        throw new IOException("the database is down");
    }

    /** The key is also the value's tag. */
    private static String cached(String key, Callable<?> compute) {
        return cached(key, OPTIONS.withTags(key), compute);
    }

    /** Returns the value, or the name of the exception. */
    private static String cached(String key, CacheOptions options, Callable<?> compute) {
        try {
            return new String(cache.getOrCompute(key, options, () -> compute.call().toString().getBytes(ISO_8859_1)), ISO_8859_1);
        } catch (Exception error) {
            return error.getClass().getSimpleName();
        }
    }
}
