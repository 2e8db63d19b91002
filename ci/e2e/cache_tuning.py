"""Trace replay, the adaptive eviction policy and the HTTP connection limit, with real server processes."""

import contextlib
import http.client
import json
import os
import random
import select
import subprocess
import tempfile
from pathlib import Path

from judge.ports import reserve_ports
from judge.program import COREWHEEL, resp_server
from judge.server import Server
from judge.suite import run_functions


def replay(target: Server, trace: str, *flags: str) -> subprocess.CompletedProcess[str]:
    command = [COREWHEEL, "bench", "--port", str(target.port), "--trace", "/dev/stdin", "--json", "-", *flags]
    return subprocess.run(command, input=trace, text=True, capture_output=True, check=False)


def case_replay_counts_hits_and_reports_errors() -> None:
    with resp_server(cores=None) as target, target.client() as client:
        result = json.loads(replay(target, "a\nb 300000\na\nc\nb 300000\n", "--value-size", "100000").stdout)
        assert (result["requests"], result["hits"], result["hit_ratio"], result["byte_hit_ratio"]) == (5, 2, 0.4, 4 / 9), result
        assert sorted(client.call("STRLEN", key) for key in client.call("KEYS", "*")) == [100000, 100000, 300000]
        timed = "1 7\n2 8\n3 7\n4 7\n"
        assert "--trace-columns time,key" in replay(target, timed).stderr
        assert json.loads(replay(target, timed, "--trace-columns", "time,key").stdout)["hits"] == 2
        client.call("CONFIG", "SET", "maxmemory", 1)
        for trace, cause in [("a\nb large\n", "line 2"), ("", "no requests"), ("new\n", "OOM")]:
            failed = replay(target, trace)
            assert failed.returncode == 1 and cause in failed.stderr, failed


def case_compare_refuses_trace_results() -> None:
    with resp_server(cores=None) as target, tempfile.TemporaryDirectory() as folder:
        result = Path(folder, "trace.json")
        result.write_text(replay(target, "a\na\n").stdout, encoding="utf-8")
        failed = subprocess.run([COREWHEEL, "bench", "compare", result, result], text=True, capture_output=True, check=False)
        assert failed.returncode != 0 and f"{result} is the result of a trace" in failed.stderr, failed


def case_adaptive_eviction_resists_a_scan() -> None:
    generator = random.Random(1)
    trace = "".join(f"hot{generator.randrange(1200)}\nonce{number}\n" for number in range(12_000))
    ratios = {}
    for policy in ["allkeys-lru", "allkeys-adaptive"]:
        flags = ["--http-port", "off", "--grpc-port", "off", "--maxmemory", "12mb", "--maxmemory-policy", policy]
        with Server([COREWHEEL, "server"], cores=",".join(map(str, sorted(os.sched_getaffinity(0))[:2])), extra=flags) as target:
            ratios[policy] = json.loads(replay(target, trace, "--value-size", "4000", "--pipeline", "8").stdout)["hit_ratio"]
            with target.client() as client:
                assert client.call("CONFIG", "GET", "maxmemory-policy")[1] == policy.encode()
    assert ratios["allkeys-adaptive"] > ratios["allkeys-lru"] + 0.05, ratios


def case_http_connection_limit() -> None:
    port = reserve_ports()
    flags = ["--http-port", str(port), "--grpc-port", "off", "--set", "http-max-connections=2"]
    with Server([COREWHEEL, "server"], extra=flags), contextlib.ExitStack() as stack:
        connections = [stack.enter_context(contextlib.closing(http.client.HTTPConnection("127.0.0.1", port, timeout=30))) for _ in range(3)]
        for connection in connections[:2]:
            connection.request("GET", "/livez")
            connection.getresponse().read()
        connections[2].request("GET", "/livez")
        assert not select.select([connections[2].sock], [], [], 0.5)[0], "the third connection must wait"
        connections[0].close()
        assert connections[2].getresponse().status == 200


if __name__ == "__main__":
    cases = [
        case_replay_counts_hits_and_reports_errors,
        case_compare_refuses_trace_results,
        case_adaptive_eviction_resists_a_scan,
        case_http_connection_limit,
    ]
    run_functions(cases)
