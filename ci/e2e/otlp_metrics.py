"""Metrics reach a collector over OTLP, with the values and series that Prometheus gets."""

import json
import queue
import re
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer
from typing import Any

from judge.commands import http_get
from judge.polling import TIMEOUT_S, wait_for
from judge.ports import LOOPBACK
from judge.program import COREWHEEL
from judge.server import Server
from judge.suite import run_functions

EXPORTS: queue.Queue[Any] = queue.Queue()


class Collector(BaseHTTPRequestHandler):
    """Refuses the first export."""

    has_refused = False

    def do_POST(self) -> None:
        body = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        if (self.path, self.headers["X-Key"]) == ("/v1/metrics", "a b") and Collector.has_refused:
            EXPORTS.put(body["resourceMetrics"][0])
        self.send_response_only(200 if Collector.has_refused else 503)
        self.end_headers()
        Collector.has_refused = True


def point(metric: Any, kind: str, label: str) -> Any:
    return next((each for each in metric[kind]["dataPoints"] if each["attributes"][0]["value"]["stringValue"] == label), {})


def the_environment_can_turn_the_export_off(flags: list[str]) -> None:
    for environment in ({"OTEL_SDK_DISABLED": "true"}, {"OTEL_METRICS_EXPORTER": "none"}):
        with Server([COREWHEEL, "server"], extra=flags, env=environment) as server:
            wait_for("the notice", lambda: "not exporting metrics" in server.log())
    assert not Collector.has_refused


def metrics_reach_the_collector() -> None:
    collector = HTTPServer((LOOPBACK, 0), Collector)
    threading.Thread(target=collector.serve_forever, daemon=True).start()
    flags = ["--otlp-endpoint", f"http://{LOOPBACK}:{collector.server_port}", "--otlp-metrics-every-s", "1"]
    the_environment_can_turn_the_export_off(flags)
    environment = {"OTEL_EXPORTER_OTLP_METRICS_HEADERS": "x-key=a%20b", "OTEL_RESOURCE_ATTRIBUTES": "zone=a"}
    with Server([COREWHEEL, "server"], extra=flags, env=environment) as server, server.client() as client:
        for number in range(20):
            client.call("SET", number, "value")

        def export_with_all_writes() -> Any:
            export = EXPORTS.get(timeout=TIMEOUT_S)
            metrics = {metric["name"]: metric for metric in export["scopeMetrics"][0]["metrics"]}
            commands = metrics.get("corewheel_commands_total")
            return commands and point(commands, "sum", "set").get("asInt") == "20" and (export["resource"], metrics)

        resource, metrics = wait_for("an export", export_with_all_writes)
        scraped = set(re.findall(r"^(\w+?)(?:_bucket|_sum|_count)?[{ ]", http_get(server, "/metrics"), re.MULTILINE))
    assert scraped == set(metrics), scraped ^ set(metrics)
    attributes = {each["key"]: each["value"]["stringValue"] for each in resource["attributes"]}
    assert attributes.pop("service.instance.id").endswith(f":{server.port}") and attributes == {"service.name": "corewheel", "zone": "a"}
    assert point(metrics["corewheel_keys"], "gauge", "0")["asInt"] == "20"
    latency = point(metrics["corewheel_command_duration_seconds"], "histogram", "set")
    assert len(latency["bucketCounts"]) == len(latency["explicitBounds"]) + 1, latency
    histograms = [each for metric in metrics.values() for each in metric.get("histogram", {}).get("dataPoints", [])]
    assert all(each["explicitBounds"] == latency["explicitBounds"] for each in histograms)
    assert metrics["corewheel_command_duration_seconds"]["unit"] == "s"
    assert sum(map(int, latency["bucketCounts"])) == int(latency["count"]) > 0, latency
    assert 0 < int(latency["startTimeUnixNano"]) <= int(latency["timeUnixNano"]), latency
    print(f"{len(metrics)} metrics")


if __name__ == "__main__":
    run_functions([metrics_reach_the_collector])
