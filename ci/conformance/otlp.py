"""Traces and metrics in protobuf, decoded with OpenTelemetry's own schema (the PyPI package opentelemetry-proto)."""

import base64
import contextlib
import importlib
import json
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

from judge.polling import wait_for
from judge.ports import LOOPBACK
from judge.program import COREWHEEL
from judge.server import Server
from judge.suite import run_functions

JSON, PROTOBUF = "application/json", "application/x-protobuf"
COLLECTOR = "opentelemetry.proto.collector"
REQUESTS = {
    "/v1/traces": importlib.import_module(f"{COLLECTOR}.trace.v1.trace_service_pb2").ExportTraceServiceRequest,
    "/v1/metrics": importlib.import_module(f"{COLLECTOR}.metrics.v1.metrics_service_pb2").ExportMetricsServiceRequest,
}
# The content type and body of each request, by path.
Exports = dict[str, list[tuple[str, bytes]]]


@contextlib.contextmanager
def exporting(environment: dict[str, str]) -> Iterator[Exports]:
    """Runs a server until it has sent each signal a few times to a collector that accepts only protobuf."""
    exports: Exports = {path: [] for path in REQUESTS}

    class Collector(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            content_type = self.headers["Content-Type"]
            exports[self.path].append((content_type, self.rfile.read(int(self.headers["Content-Length"]))))
            self.send_response_only(200 if content_type == PROTOBUF else 415)
            self.end_headers()

    with ThreadingHTTPServer((LOOPBACK, 0), Collector) as collector:
        threading.Thread(target=collector.serve_forever, daemon=True).start()
        flags = ["--otlp-endpoint", f"http://{LOOPBACK}:{collector.server_port}", "--otlp-metrics-every-s", "1", "--set", "trace-sample=1"]
        with Server([COREWHEEL, "server"], extra=flags, env=environment) as server, server.client() as client:

            def has_exported() -> bool:
                client.call("SET", "key", "text")
                client.call("INCR", "key")
                return all(len(requests) >= 4 for requests in exports.values())

            wait_for("the exports", has_exported)
        yield exports
        collector.shutdown()


def content_types(exports: Exports) -> dict[str, set[str]]:
    return {path: {content_type for content_type, _ in requests} for path, requests in exports.items()}


def with_base64_ids(fields: dict[str, Any]) -> dict[str, Any]:
    """The protobuf library does not know that OTLP's JSON has IDs in hexadecimal."""
    ids = fields.keys() & {"traceId", "spanId", "parentSpanId"}
    return fields | {name: base64.b64encode(bytes.fromhex(fields[name])).decode() for name in ids}


def the_variable_selects_protobuf() -> None:
    with exporting({"OTEL_EXPORTER_OTLP_PROTOCOL": "http/protobuf"}) as exports:
        assert content_types(exports) == {"/v1/traces": {PROTOBUF}, "/v1/metrics": {PROTOBUF}}
        traces = [REQUESTS["/v1/traces"].FromString(body) for _, body in exports["/v1/traces"]]
        spans = [span for trace in traces for span in trace.resource_spans[0].scope_spans[0].spans]
        assert {(span.name, span.status.code) for span in spans} >= {("SET", 0), ("INCR", 2)}
        assert {(len(span.trace_id), len(span.span_id)) for span in spans} == {(16, 8)}
        metrics = REQUESTS["/v1/metrics"].FromString(exports["/v1/metrics"][-1][1]).resource_metrics[0].scope_metrics[0].metrics
        assert {metric.WhichOneof("data") for metric in metrics} == {"gauge", "sum", "histogram"}
        assert all(point.WhichOneof("value") for metric in metrics for point in [*metric.gauge.data_points, *metric.sum.data_points])


def the_variable_of_a_signal_wins_and_is_obeyed() -> None:
    with exporting({"OTEL_EXPORTER_OTLP_PROTOCOL": "http/protobuf", "OTEL_EXPORTER_OTLP_METRICS_PROTOCOL": "http/json"}) as exports:
        assert content_types(exports) == {"/v1/traces": {PROTOBUF}, "/v1/metrics": {JSON}}


def rejected_json_is_sent_again_as_the_same_message() -> None:
    json_format = importlib.import_module("google.protobuf.json_format")
    with exporting({}) as exports:
        for path, ((first_type, as_json), (_, as_protobuf), *_) in exports.items():
            assert first_type == JSON and {content_type for content_type, _ in exports[path][1:]} == {PROTOBUF}
            expected = json_format.ParseDict(json.loads(as_json, object_hook=with_base64_ids), REQUESTS[path]())
            assert REQUESTS[path].FromString(as_protobuf) == expected, path


def a_failure_names_the_url_without_its_password() -> None:
    class Collector(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            self.rfile.read(int(self.headers["Content-Length"]))
            self.send_response_only(404)
            self.end_headers()

    with ThreadingHTTPServer((LOOPBACK, 0), Collector) as collector:
        threading.Thread(target=collector.serve_forever, daemon=True).start()
        address = f"{LOOPBACK}:{collector.server_port}/v1/traces"
        flags = ["--otlp-endpoint", f"http://user:hunter2@{address}", "--set", "trace-sample=1"]
        with Server([COREWHEEL, "server"], extra=flags) as server, server.client() as client:
            wait_for("the warning", lambda: client.call("SET", "key", "text") and "export failed" in server.log())
            assert f"http://{address}/v1/traces" in server.log() and "hunter2" not in server.log(), server.log()
        collector.shutdown()


if __name__ == "__main__":
    variables = [the_variable_selects_protobuf, the_variable_of_a_signal_wins_and_is_obeyed]
    run_functions([*variables, rejected_json_is_sent_again_as_the_same_message, a_failure_names_the_url_without_its_password])
