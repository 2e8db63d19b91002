package io.corewheel;

import static java.nio.charset.StandardCharsets.UTF_8;
import static java.time.Duration.ZERO;
import static java.time.Duration.ofSeconds;

import java.math.BigDecimal;
import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Random;

/** These tests need the servers that ci/sdk/suite.py starts. */
final class ClientTest {
    private static final byte[] BINARY = {-1, 0};
    private static final Object CONTEXT =
        Map.of("\"\\\n\u00e9\ud83d\ude00", Arrays.asList(null, true, Long.MIN_VALUE, new BigDecimal("1.5"), Map.of(), List.of()));
    private static final Client client = connect("SDK_HTTP_URLS");
    private static final Client lossy = connect("SDK_LOSSY_HTTP_URL");

    public static void main(String[] arguments) throws Exception {
        mutatedJsonIsRejectedOrRoundTrips();
        keys();
        nodePriorities();
        lostReplies();
        lockRenewsAndReportsLoss();
        jobs();
        CacheTest.main(arguments);
        lockSurvivesFailover();
    }

    private static void mutatedJsonIsRejectedOrRoundTrips() {
        var random = new Random(1);
        for (int round = 0; round < 5000; round++) {
            var text = new StringBuilder(round == 0 ? "[".repeat(100_000) : Json.write(CONTEXT));
            int at = random.nextInt(text.length());
            text.replace(at, at + random.nextInt(8), Character.toString(random.nextInt(128)));
            Object value;
            try {
                value = Json.parse(text.toString());
            } catch (IllegalArgumentException rejected) {
                continue;
            }
            equal(Json.parse(Json.write(value)), value);
        }
    }

    private static void keys() {
        String key = "a b+/../\u00e9?#%";
        long revision = client.putIf(key, BINARY, 0);
        fails("unmet", () -> client.putIf(key, BINARY, 0));
        var entry = client.list("a b+").get(0);
        equal(new Object[] {entry.key(), entry.value(), entry.modRevision()}, new Object[] {key, BINARY, revision});
        client.delete(key);
        fails("not_found", () -> client.get(key));
        equal(client.list("many/").size(), 1100);
    }

    private static void nodePriorities() {
        var ranked = connect("SDK_RANKED_HTTP_URLS");
        var used = new StringBuilder();
        for (String down : List.of("00", "b0", "00", "c0", "bc")) used.append(new String(ranked.get("via_" + down).value(), UTF_8));
        equal(used.toString(), "bccba");
        try {
            new Client(System.getenv("SDK_LOSSY_HTTP_URL") + "?priority=high");
            throw new AssertionError("expected an invalid priority");
        } catch (IllegalArgumentException error) {
            equal(error.getMessage().endsWith("priority=high"), true);
        }
    }

    private static void lostReplies() {
        fails("unknown", () -> lossy.put("once", "lose_java_put".getBytes(UTF_8)));
        equal(client.get("once").version(), 1L);
        var cacheOptions = CacheOptions.ttl(ofSeconds(600)).withLease(ofSeconds(600)).withWait(ofSeconds(600));
        equal(lossy.cache().getOrCompute("lose_java_fill", cacheOptions, () -> BINARY), BINARY);
        equal(client.cache().delete("lose_java_fill"), false);
        client.defineMachine("door", 1, "states: [a, b]\ninitial: a\ntransitions: [{from: a, event: GO, to: b}]");
        String id = client.createInstance("door", Map.of("initial_ctx", CONTEXT));
        equal(lossy.apply(id, "GO", Map.of("idempotency_key", "lose_java_apply")), new Client.Transition("a", "b", CONTEXT, true));
        equal(client.instance(id).state(), "b");
        fails("invalid_transition", () -> client.apply(id, "GO", Map.of()));
    }

    private static void lockRenewsAndReportsLoss() {
        try (var lock = client.lock("short", ofSeconds(6), ZERO)) {
            fails("held", () -> client.lock("short", ofSeconds(60), ofSeconds(7)));
            equal(lock.lost().isDone(), false);
            client.delete(lock.key());
            lock.lost().thenRun(lock::close).join();
        }
    }

    private static void jobs() {
        long id = lossy.addJob("q", BINARY, Map.of("key", "lose_java_add", "backoff_ms", 1));
        var first = client.claim("q", ofSeconds(60), ZERO).orElseThrow();
        equal(client.claim("q", ofSeconds(60), ZERO).isEmpty(), true);
        client.fail(first, "broken");
        var second = client.claim("q", ofSeconds(60), ofSeconds(30)).orElseThrow();
        fails("stale", () -> client.ack(first, null));
        client.heartbeat(second);
        client.ack(second, second.payload());
        equal(client.job("q", id).result(), BINARY);
        id = client.addJob("q", BINARY, Map.of());
        client.cancelJob("q", id);
        equal(client.job("q", id).state(), "cancelled");
    }

    private static void lockSurvivesFailover() throws Exception {
        var lock = client.lock("long", ofSeconds(60), ZERO);
        var kill = HttpRequest.newBuilder(URI.create(System.getenv("SDK_CONTROL_URL") + "/kill")).POST(HttpRequest.BodyPublishers.noBody());
        equal(HttpClient.newHttpClient().send(kill.build(), HttpResponse.BodyHandlers.discarding()).statusCode(), 204);
        fails("held", () -> client.lock("long", ofSeconds(60), ZERO));
        lock.close();
        equal(client.lock("long", ofSeconds(60), ZERO).token() > lock.token(), true);
    }

    private static Client connect(String variable) {
        return new Client(List.of(System.getenv(variable).split(",")), "4", "Bearer " + System.getenv("SDK_TOKEN"));
    }

    private static void equal(Object actual, Object expected) {
        if (!Objects.deepEquals(actual, expected)) throw new AssertionError("got " + actual + ", expected " + expected);
    }

    private static void fails(String code, Runnable action) {
        try {
            action.run();
            throw new AssertionError("expected " + code);
        } catch (CorewheelException error) {
            if (!error.code().equals(code)) throw error;
        }
    }
}
