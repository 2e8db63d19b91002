package io.corewheel;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.net.ConnectException;
import java.net.URI;
import java.net.URLEncoder;
import java.net.http.HttpClient;
import java.net.http.HttpConnectTimeoutException;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse;
import java.time.Duration;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;

/** Requests and the retry policy. */
final class Transport {
    private static final Duration TIMEOUT = Duration.ofSeconds(7);
    private static final Duration RETRY = Duration.ofSeconds(30);
    private static final Set<String> NOT_EXECUTED = Set.of("unavailable", "clusterdown", "loading", "away", "busy");
    private static final Set<String> INTERRUPTED = Set.of("unknown", "lost", "late", "tryagain", "unblocked");

    private final NodeOrder order;
    private final String namespace;
    private final String authorization;
    private final HttpClient http;

    Transport(List<String> urls, String namespace, String authorization, HttpClient http) {
        this.order = new NodeOrder(urls);
        this.namespace = namespace;
        this.authorization = authorization;
        this.http = http;
    }

    /** Percent-encodes the arguments into the template. */
    static String route(String template, Object... arguments) {
        var encoded = Arrays.stream(arguments).map(each -> URLEncoder.encode(each.toString(), UTF_8).replace("+", "%20"));
        return template.formatted(encoded.toArray());
    }

    Map<?, ?> get(String route) {
        return call("GET", route, null, true);
    }

    Map<?, ?> call(String method, String route, Object body, boolean idempotent) {
        return call(method, route, body, idempotent, Duration.ZERO);
    }

    /** A byte[] body is sent as it is, any other as JSON. The server may block for {@code wait}. */
    Map<?, ?> call(String method, String route, Object body, boolean idempotent, Duration wait) {
        byte[] content = body == null ? new byte[0] : body instanceof byte[] raw ? raw : Json.write(body).getBytes(UTF_8);
        var request = HttpRequest.newBuilder().method(method, HttpRequest.BodyPublishers.ofByteArray(content));
        if (body instanceof Map) request.header("Content-Type", "application/json");
        if (authorization != null) request.header("Authorization", authorization);
        String target = route + (route.contains("?") ? "&" : "?") + route("namespace=%s", namespace);
        try {
            return retry(request, target, idempotent, wait);
        } catch (InterruptedException error) {
            Thread.currentThread().interrupt();
            throw new CorewheelException("unknown", "the thread was interrupted");
        }
    }

    private Map<?, ?> retry(HttpRequest.Builder request, String target, boolean idempotent, Duration wait) throws InterruptedException {
        long deadline = System.nanoTime() + RETRY.plus(wait).toNanos();
        boolean uncertain = false;
        for (long backoffMs = 5; ; backoffMs = Math.min(2 * backoffMs, 400)) {
            var node = order.pick();
            try {
                var reply = send(request.uri(URI.create(node.url() + "/v1/" + target)).build(), TIMEOUT.plus(wait));
                order.succeeded(node);
                return reply;
            } catch (CorewheelException error) {
                if (INTERRUPTED.contains(error.code())) {
                    uncertain = true;
                } else if (!NOT_EXECUTED.contains(error.code())) {
                    order.succeeded(node);
                    throw error;
                }
                order.failed(node);
                if ((uncertain && !idempotent) || System.nanoTime() - deadline > 0) {
                    throw new CorewheelException(uncertain ? "unknown" : "unavailable", target + ": " + error.getMessage());
                }
            }
            Thread.sleep(backoffMs);
        }
    }

    private Map<?, ?> send(HttpRequest request, Duration timeout) throws InterruptedException {
        // HttpRequest's own timeout does not cover the response body.
        var pending = http.sendAsync(request, HttpResponse.BodyHandlers.ofString(UTF_8));
        try {
            var response = pending.get(timeout.toNanos(), TimeUnit.NANOSECONDS);
            if (response.body().startsWith("{") && Json.parse(response.body()) instanceof Map<?, ?> reply) {
                if (response.statusCode() < 300) return reply;
                if (reply.get("code") instanceof String code) throw new CorewheelException(code, String.valueOf(reply.get("detail")));
            }
            throw new CorewheelException("unknown", "HTTP " + response.statusCode());
        } catch (ExecutionException | TimeoutException | IllegalArgumentException error) {
            boolean unsent = error.getCause() instanceof ConnectException || error.getCause() instanceof HttpConnectTimeoutException;
            throw new CorewheelException(unsent ? "unavailable" : "unknown", error.toString());
        } finally {
            pending.cancel(true);
        }
    }
}
