"""The liveness and lag of connectors, in `CONNECTOR STATUS`, the metrics and `doctor`."""

import json
import signal
import subprocess
import urllib.request

from connect._sink import Sink
from judge.connectors import SHORT_LOCK_TTL_S, Mirror, Source, call, connector_status, crash, new_source
from judge.polling import wait_for
from judge.program import COREWHEEL
from judge.replica_set import Node, ReplicaSet
from judge.suite import run_functions, with_fixture

MIRROR_UP = 'corewheel_connector_up{namespace="0",kind="mirror",name="m"}'
SINK_UP = 'corewheel_connector_up{namespace="0",kind="sink",name="s"}'
LAG = 'corewheel_mirror_lag_seconds{namespace="0",mirror="m"}'


def metric(node: Node, series: str) -> float | None:
    def scrape() -> str:
        with urllib.request.urlopen(f"http://127.0.0.1:{node.http_port}/metrics") as response:
            return str(response.read().decode())

    values = dict(line.rsplit(" ", 1) for line in wait_for("the metrics", scrape).splitlines() if line.startswith("corewheel_"))
    return float(values[series]) if series in values else None


def verdicts(node: Node) -> dict[str, str]:
    """By the kind of connector."""
    result = subprocess.run([COREWHEEL, "doctor", "-o", "json", "-p", str(node.port)], capture_output=True, text=True, check=False)
    findings = json.loads(result.stdout)["findings"]
    return {each["measured"].split()[0]: each["verdict"] for each in findings if each["check"] == "connectors"}


def wait_state(node: Node, state: str, cause: str = "") -> None:
    def has_state() -> bool:
        status = connector_status(node, "m")
        return status.get("state") == state and cause in (status["error"] or "")

    wait_for(state, has_state)


def a_dead_connector_shows_on_every_node(source: Source) -> None:
    with ReplicaSet(COREWHEEL) as nodes:
        follower = nodes.followers()[0]
        with Mirror(source, follower, lock_ttl=SHORT_LOCK_TTL_S) as mirror, Sink(source, follower, name="s") as sink:
            sink.wait_log()
            wait_state(follower, "streaming")
            assert metric(nodes.leader(), MIRROR_UP) == metric(nodes.leader(), SINK_UP) == 1
            assert metric(follower, MIRROR_UP) is None
            assert verdicts(follower) == {"mirror": "good", "sink": "good"}
            mirror.stop(signal.SIGKILL)
            wait_state(follower, "down")
            assert (metric(nodes.leader(), LAG) or 0) > 2 * SHORT_LOCK_TTL_S
        crash(nodes.leader())
        leader = nodes.leader()
        wait_for("the new leader's metrics", lambda: metric(leader, MIRROR_UP) == metric(leader, SINK_UP) == 0)
        assert verdicts(leader) == {"mirror": "bad", "sink": "advice"}
        call(leader, "CONNECTOR", "DROP", "m")
        assert metric(leader, MIRROR_UP) is None


def errors_and_lag_are_reported(source: Source) -> None:
    with ReplicaSet(COREWHEEL, 1) as nodes, Mirror(source, nodes.leader()) as mirror:
        node = nodes.leader()
        wait_state(node, "streaming")
        call(node, "NAMESPACE", "CONFIG", 0, "max-memory", "1mb")
        source.fill(500, 8000)
        wait_state(node, "retrying", "OOM")
        wait_for("a growing lag", lambda: (metric(node, LAG) or 0) > 3)
        call(node, "NAMESPACE", "CONFIG", 0, "max-memory", 0)
        wait_state(node, "streaming")
        wait_for("no lag", lambda: connector_status(node, "m")["lag_bytes"] == 0)
        source.sql("DROP TABLE t")
        mirror.wait_failure("does not exist")
        wait_state(node, "failed", "does not exist")
        assert metric(node, MIRROR_UP) == 0
        crash(node)
        wait_state(nodes.leader(), "down")


def reports_are_validated(_source: Source) -> None:
    report = json.dumps({"state": "streaming", "timeout_ms": 3_600_000})
    with ReplicaSet(COREWHEEL, 1) as nodes, nodes.leader().client() as client:
        node = nodes.leader()
        call(node, "NAMESPACE", "CREATE", "shop")
        call(node, "ACL", "SETUSER", "app", "on", ">pw", "db=shop", "~corewheel:mirror:m:*", "+@read", "+@write", "+select", "-@dangerous")
        client.call("AUTH", "app", "pw")
        client.call("SELECT", "shop")
        assert client.call("CONNECTOR", "REPORT", "m", report) == 0
        for arguments, cause in [
            (["ADD", "other"], "NOPERM"),
            (["STATUS"], "NOPERM"),
            (["ADD", "M"], "lowercase"),
            (["DROP", "m"], "no mirror m"),
            (["REPORT", "m", "{}"], "invalid report"),
            (["REPORT", "m", " " * 20_000], "16 KiB"),
        ]:
            assert cause in str(client.call("CONNECTOR", *arguments)), arguments
        client.call("CONNECTOR", "ADD", "m")
        assert client.call("CONNECTOR", "REPORT", "m", report) == 1
        client.call("CONNECTOR", "REPORT", "m", json.dumps({"state": "failed", "timeout_ms": 1, "is_standby": True}))
        assert connector_status(node, "m")["state"] == "streaming"
        assert call(node, "CONNECTOR", "STATUS") == b"[]"
        call(node, "NAMESPACE", "DROP", "shop")
        assert connector_status(node, "m") == {}


if __name__ == "__main__":
    run_functions(with_fixture(new_source, [a_dead_connector_shows_on_every_node, errors_and_lag_are_reported, reports_are_validated]))
