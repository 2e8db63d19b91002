package io.corewheel;

import static io.corewheel.Transport.route;

import java.net.http.HttpClient;
import java.time.Duration;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;

/**
 * A client that threads may share. Failures throw {@link CorewheelException}.
 * JSON values are Map, List, String, Number, Boolean or null. {@code options} holds optional fields of the REST request.
 */
public final class Client {
    public record Entry(String key, byte[] value, long createRevision, long modRevision, long version) {}

    public record Instance(String id, String machine, long version, String state, Object ctx) {}

    public record Transition(String from, String to, Object ctx, boolean replayed) {}

    public record Job(long id, String state, long attempt, byte[] payload, byte[] result, String error) {}

    /** A claimed job. Heartbeat, ack and fail throw "stale" once its lease is lost. */
    public record Attempt(String queue, long id, long token, long attempt, byte[] payload) {}

    private final Transport transport;

    /** Takes the HTTP URL of every node, optionally with {@code ?priority=N}. */
    public Client(String... urls) {
        this(List.of(urls), "0", null);
    }

    /** {@code authorization} is a header value such as "Bearer TOKEN", or null. */
    public Client(List<String> urls, String namespace, String authorization) {
        this(urls, namespace, authorization,
            HttpClient.newBuilder().version(HttpClient.Version.HTTP_1_1).connectTimeout(Duration.ofSeconds(3)).build());
    }

    /** Uses the TLS and proxy settings of {@code http}. */
    public Client(List<String> urls, String namespace, String authorization, HttpClient http) {
        transport = new Transport(urls, namespace, authorization, http);
    }

    /** The namespace's cached values. */
    public Cache cache() {
        return new Cache(transport);
    }

    /** Throws "not_found" for a missing key. */
    public Entry get(String key) {
        return entry(transport.get(route("kv/%s", key)));
    }

    /** Returns the new revision. */
    public long put(String key, byte[] value) {
        return (Long) transport.call("PUT", route("kv/%s", key), value, false).get("revision");
    }

    /** Throws "unmet" unless the key is at {@code modRevision}; 0 requires a missing key. */
    public long putIf(String key, byte[] value, long modRevision) {
        return (Long) transport.call("PUT", route("kv/%s?if_revision=%s", key, modRevision), value, false).get("revision");
    }

    /** Throws "not_found" for a missing key. */
    public void delete(String key) {
        transport.call("DELETE", route("kv/%s", key), null, false);
    }

    /** Returns all entries under a prefix, at one revision. */
    public List<Entry> list(String prefix) {
        var entries = new ArrayList<Entry>();
        Object cursor = null;
        do {
            var page = transport.get(route("kv?limit=1000&prefix=%s", prefix) + (cursor == null ? "" : route("&cursor=%s", cursor)));
            for (Object item : (List<?>) page.get("entries")) entries.add(entry((Map<?, ?>) item));
            cursor = page.get("cursor");
        } while (cursor != null);
        return entries;
    }

    /** Waits up to {@code wait} for a lock, then throws "held". */
    public Lock lock(String name, Duration ttl, Duration wait) {
        return new Lock(transport, name, ttl, wait);
    }

    /** Stores a version of a machine, given as JSON or YAML. */
    public void defineMachine(String machine, int version, String definition) {
        transport.call("PUT", route("machines/%s/versions/%s", machine, version), Map.of("definition", definition), true);
    }

    /** Returns the ID. Options: instance_id, version, initial_ctx, and idempotency_key, which allows retries. */
    public String createInstance(String machine, Map<String, ?> options) {
        return (String) post("instances", with(options, "machine", machine), "idempotency_key").get("instance_id");
    }

    public Instance instance(String id) {
        var reply = transport.get(route("instances/%s", id));
        return new Instance(id, (String) reply.get("machine"), (Long) reply.get("version"), (String) reply.get("state"), reply.get("ctx"));
    }

    /** Options: payload, expected_state, and idempotency_key, which allows retries. */
    public Transition apply(String id, String event, Map<String, ?> options) {
        var reply = post(route("instances/%s/events", id), with(options, "event", event), "idempotency_key");
        boolean replayed = Boolean.TRUE.equals(reply.get("replayed"));
        return new Transition((String) reply.get("from_state"), (String) reply.get("to_state"), reply.get("ctx"), replayed);
    }

    /** Returns the ID. Options: delay_ms, priority, max_attempts, backoff_ms, and key, which deduplicates and allows retries. */
    public long addJob(String queue, byte[] payload, Map<String, ?> options) {
        return (Long) post(route("queues/%s/jobs", queue), with(options, "payload", payload), "key").get("id");
    }

    public Job job(String queue, long id) {
        var job = transport.get(route("queues/%s/jobs/%s", queue, id));
        return new Job(id, (String) job.get("state"), (Long) job.get("attempt"),
            Json.bytes(job.get("payload")), Json.bytes(job.get("result")), Json.text(job.get("error")));
    }

    public void cancelJob(String queue, long id) {
        transport.call("POST", route("queues/%s/jobs/%s/cancel", queue, id), null, true);
    }

    /** Returns the next job, or nothing after {@code wait} (at most 30 s). */
    public Optional<Attempt> claim(String queue, Duration lease, Duration wait) {
        var body = Map.of("lease_ms", lease.toMillis(), "wait_ms", wait.toMillis());
        var reply = transport.call("POST", route("queues/%s/claims", queue), body, false, wait);
        return Optional.ofNullable((Map<?, ?>) reply.get("job")).map(job ->
            new Attempt(queue, (Long) job.get("id"), (Long) job.get("token"), (Long) job.get("attempt"), Json.bytes(job.get("payload"))));
    }

    /** Renews an attempt's lease. */
    public void heartbeat(Attempt attempt) {
        report(attempt, "heartbeat", Map.of());
    }

    /** Completes a job. The result may be null. */
    public void ack(Attempt attempt, byte[] result) {
        report(attempt, "ack", result == null ? Map.of() : Map.of("result", result));
    }

    /** Ends an attempt. The job is retried if it has attempts left. */
    public void fail(Attempt attempt, String reason) {
        report(attempt, "fail", Map.of("error", reason));
    }

    private void report(Attempt attempt, String action, Map<String, ?> body) {
        String route = route("queues/%s/jobs/%s/%s", attempt.queue(), attempt.id(), action);
        transport.call("POST", route, with(body, "token", attempt.token()), true);
    }

    private Map<?, ?> post(String route, Map<String, ?> body, String keyField) {
        return transport.call("POST", route, body, body.get(keyField) instanceof String key && !key.isEmpty());
    }

    private static Map<String, ?> with(Map<String, ?> options, String name, Object value) {
        var body = new HashMap<String, Object>(options);
        body.put(name, value);
        return body;
    }

    private static Entry entry(Map<?, ?> entry) {
        return new Entry(Json.text(entry.get("key")), Json.bytes(entry.get("value")),
            (Long) entry.get("create_revision"), (Long) entry.get("mod_revision"), (Long) entry.get("version"));
    }
}
