package io.corewheel;

import static java.lang.System.Logger.Level.WARNING;

import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Set;

/** Cached values with fill leases and tags. They are ordinary Redis strings, separate from the versioned keys. */
public final class Cache {
    /** Produces a value, which must not be null. */
    @FunctionalInterface
    public interface Computation<E extends Exception> {
        byte[] compute() throws E;
    }

    /** A reply to CACHE.GET. The fields are null if they are absent. */
    private record Lookup(byte[] value, byte[] lease) {}

    /** The gateway gives a command 10 seconds, which includes its search for a leader. */
    private static final long POLL_MS_MAX = 1000;
    private static final Set<String> OUTAGE = Set.of("unavailable", "unknown");
    private static final Set<String> FULL = Set.of("limit", "oom");
    private static final String LOGGER = "io.corewheel";

    private final Transport transport;

    Cache(Transport transport) {
        this.transport = transport;
    }

    /**
     * Returns the cached value. If it is missing, one caller runs the computation and stores the result, while the others wait.
     * A result is not stored if its key or tags were invalidated meanwhile. After the wait, or if the server is unavailable or full,
     * the caller computes the value without storing it. If the computation throws, a waiting caller takes over.
     */
    public <E extends Exception> byte[] getOrCompute(String key, CacheOptions options, Computation<E> computation) throws E {
        var found = lookUp(key, options);
        if (found.value() != null && found.lease() == null) return found.value();
        boolean needsRelease = found.lease() != null;
        try {
            byte[] value = Objects.requireNonNull(computation.compute(), "the computation returned null");
            if (found.lease() != null) needsRelease = store(key, value, found.lease(), options);
            return value;
        } finally {
            if (needsRelease) release(key, found.lease());
        }
    }

    /** Deletes the values that have any of the tags, and returns their number. */
    public long invalidate(String... tags) {
        return markStale(Duration.ZERO, tags);
    }

    /** Like {@link #invalidate}, but the old values are served for up to {@code stale} while they are refilled. */
    public long markStale(Duration stale, String... tags) {
        if (tags.length == 0) return 0;
        return (Long) command(withTagOptions(List.of("CACHE.INVALIDATE"), stale, List.of(tags)), true, Duration.ZERO);
    }

    /** Returns whether the key existed. A computation in progress will not be stored. */
    public boolean delete(String key) {
        return (Long) command(List.of("DEL", key), true, Duration.ZERO) > 0;
    }

    private Lookup lookUp(String key, CacheOptions options) {
        long startedAt = System.nanoTime();
        try {
            // A request that may block costs the server much more, so the first one does not.
            for (boolean mayBlock = false; ; mayBlock = true) {
                var get = new ArrayList<Object>(List.of("CACHE.GET", key, "LEASE", millis(options.lease)));
                long remainingMs = options.wait.minusNanos(System.nanoTime() - startedAt).toMillis();
                var wait = Duration.ofMillis(Math.max(0, Math.min(remainingMs, POLL_MS_MAX)));
                // BLOCK 0 would wait forever.
                if (mayBlock && !wait.isZero()) get.addAll(List.of("BLOCK", millis(wait)));
                // A lost reply may have carried the lease, and a repeated request would then wait for this very caller.
                if (command(get, false, wait) instanceof List<?> reply) {
                    byte[] value = Json.bytes(reply.get(1));
                    byte[] lease = Json.bytes(reply.get(2));
                    if (mayBlock || value != null || lease != null) return new Lookup(value, lease);
                }
            }
        } catch (CorewheelException error) {
            tolerate(error);
            return new Lookup(null, null);
        }
    }

    /** Returns whether the lease must still be released. During an outage, it is left to expire. */
    private boolean store(String key, byte[] value, byte[] lease, CacheOptions options) {
        List<Object> set = List.of("CACHE.SET", key, value, "LEASE", lease, "PX", millis(options.ttl));
        try {
            // The first execution ends the lease, so a second one stores nothing.
            command(withTagOptions(set, options.stale, options.tags), true, Duration.ZERO);
            return false;
        } catch (CorewheelException error) {
            tolerate(error);
            return !OUTAGE.contains(error.code());
        }
    }

    private void release(String key, byte[] lease) {
        // An interrupt is a common reason for a failed computation, and would also end this request.
        boolean wasInterrupted = Thread.interrupted();
        try {
            command(List.of("CACHE.RELEASE", key, lease), true, Duration.ZERO);
        } catch (CorewheelException error) {
            System.getLogger(LOGGER).log(WARNING, "a fill lease is left to expire: " + error.getMessage());
        } finally {
            if (wasInterrupted) Thread.currentThread().interrupt();
        }
    }

    /** Runs a Redis command, whose arguments are String or byte[]. */
    private Object command(List<Object> arguments, boolean idempotent, Duration wait) {
        return transport.call("POST", "commands", Map.of("command", arguments), idempotent, wait).get("reply");
    }

    /** Throws the error unless the caller can continue without the cache. */
    private static void tolerate(CorewheelException error) {
        boolean isTolerated = OUTAGE.contains(error.code()) || FULL.contains(error.code());
        if (!isTolerated || Thread.currentThread().isInterrupted()) throw error;
        System.getLogger(LOGGER).log(WARNING, "a value is not cached: " + error.getMessage());
    }

    private static List<Object> withTagOptions(List<Object> command, Duration stale, List<String> tags) {
        var arguments = new ArrayList<>(command);
        if (!stale.isZero()) arguments.addAll(List.of("STALE", millis(stale)));
        if (!tags.isEmpty()) arguments.addAll(List.of("TAGS", Integer.toString(tags.size())));
        arguments.addAll(tags);
        return arguments;
    }

    private static String millis(Duration duration) {
        return Long.toString(duration.toMillis());
    }
}
