package io.corewheel;

import java.time.Duration;
import java.util.List;

/** How {@link Cache#getOrCompute} stores a value and waits for one. Instances are immutable. */
public final class CacheOptions {
    final Duration ttl;
    final List<String> tags;
    final Duration stale;
    final Duration lease;
    final Duration wait;

    private CacheOptions(Duration ttl, List<String> tags, Duration stale, Duration lease, Duration wait) {
        this.ttl = ttl;
        this.tags = tags;
        this.stale = stale;
        this.lease = lease;
        this.wait = wait;
    }

    /** The value is fresh for {@code ttl}. */
    public static CacheOptions ttl(Duration ttl) {
        return new CacheOptions(ttl, List.of(), Duration.ZERO, Duration.ofSeconds(30), Duration.ofSeconds(10));
    }

    /** At most 256. */
    public CacheOptions withTags(String... tags) {
        return new CacheOptions(ttl, List.of(tags), stale, lease, wait);
    }

    /** For this long after the TTL, one caller refills the key and the others get the old value. */
    public CacheOptions withStale(Duration stale) {
        return new CacheOptions(ttl, tags, stale, lease, wait);
    }

    /** The result of a longer computation is not stored. Default: 30 seconds. */
    public CacheOptions withLease(Duration lease) {
        return new CacheOptions(ttl, tags, stale, lease, wait);
    }

    /** Limits the wait for another caller's computation. Default: 10 seconds. */
    public CacheOptions withWait(Duration wait) {
        return new CacheOptions(ttl, tags, stale, lease, wait);
    }
}
