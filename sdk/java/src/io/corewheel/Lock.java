package io.corewheel;

import static io.corewheel.Transport.route;
import static java.util.concurrent.TimeUnit.NANOSECONDS;

import java.time.Duration;
import java.util.Map;
import java.util.concurrent.CompletableFuture;

/** A held lock that renews its own lease. */
public final class Lock implements AutoCloseable {
    private static final long POLL_MS_MAX = 10_000;
    private final Transport transport;
    private final String lease;
    private final CompletableFuture<Void> lost = new CompletableFuture<>();
    private volatile Map<?, ?> claim;

    Lock(Transport transport, String name, Duration ttl, Duration wait) {
        this.transport = transport;
        long sentAt = System.nanoTime();
        // A repeated grant leaves only an empty lease, which expires.
        lease = (String) transport.call("POST", "leases", Map.of("ttl_ms", ttl.toMillis()), true).get("id");
        var renewer = new Thread(() -> renew(ttl.toNanos(), sentAt), "corewheel-lock");
        renewer.setDaemon(true);
        renewer.start();
        lost.thenRun(() -> {
            if (Thread.currentThread() != renewer) renewer.interrupt();
        });
        try {
            while (claim == null) acquire(name, wait.minusNanos(System.nanoTime() - sentAt).toMillis());
        } catch (RuntimeException error) {
            close();
            throw error;
        }
    }

    /** The holder's versioned key. */
    public String key() {
        return (String) claim.get("key");
    }

    /** The fencing token, which increases with each holder. */
    public long token() {
        return (Long) claim.get("token");
    }

    /** Completes when the lock is released, deleted, or about to expire. */
    public CompletableFuture<Void> lost() {
        return lost.copy();
    }

    /** Releases the lock. It is safe to call after a loss. */
    @Override
    public void close() {
        lost.complete(null);
        try {
            transport.call("DELETE", route("leases/%s", lease), null, true);
        } catch (CorewheelException error) {
            if (!error.code().equals("nolease")) throw error;
        }
    }

    private void acquire(String name, long remainingMs) {
        long waitMs = Math.max(0, Math.min(remainingMs, POLL_MS_MAX));
        try {
            String route = route("locks/%s?lease=%s&wait_ms=%s", name, lease, waitMs);
            claim = transport.call("POST", route, null, true, Duration.ofMillis(waitMs));
        } catch (CorewheelException error) {
            if (!error.code().equals("held") || waitMs < POLL_MS_MAX) throw error;
        }
        if (lost.isDone()) throw new CorewheelException("nolease", "the lease was lost while waiting for " + name);
    }

    /** Counts the TTL from when a request was sent, and gives up at 90% of it. */
    private void renew(long ttl, long renewedAt) {
        try {
            while (!lost.isDone()) {
                NANOSECONDS.sleep(renewedAt + ttl / 4 - System.nanoTime());
                long sentAt = System.nanoTime();
                var expiry = new CompletableFuture<Void>().completeOnTimeout(null, renewedAt + ttl - ttl / 10 - sentAt, NANOSECONDS);
                expiry.thenRun(Thread.currentThread()::interrupt);
                transport.call("PUT", route("leases/%s", lease), null, true);
                if (claim != null) transport.get(route("kv/%s", key()));
                expiry.cancel(false);
                renewedAt = sentAt;
            }
        } catch (CorewheelException | InterruptedException error) {
            // Callbacks may make requests, so they must not inherit the interrupt.
            Thread.interrupted();
        } finally {
            lost.complete(null);
        }
    }
}
