"""Requests that repeat one value get a bounded reply. Those that also write are not cut short."""

import os

from judge import resp
from judge.ports import reserve_ports
from judge.program import COREWHEEL
from judge.server import Server
from judge.suite import run_functions

TIMES = 150
VALUE = b"v" * (1 << 20)


def replies_are_bounded() -> None:
    cpus = sorted(os.sched_getaffinity(0))
    # The defaults of these ports lie outside the reserved block.
    flags = ["--cluster-ports", "off", "--http-port", "off", "--grpc-port", "off"]
    server = Server([COREWHEEL, "server"], port=reserve_ports(), cores=f"{cpus[0]},{cpus[-1]}", extra=flags)
    with server, server.client() as client:
        client.call("SET", "{k}", VALUE)
        client.call("XGROUP", "CREATE", "{k}x", "g", 0, "MKSTREAM")
        client.call("XADD", "{k}x", "*", "f", VALUE)
        streams = client.call("XREADGROUP", "GROUP", "g", "c", "STREAMS", *["{k}x"] * TIMES, ">", *[0] * (TIMES - 1))
        assert 64 <= len(streams) < 100, len(streams)

        # On one shard, split over several, and with the shards transferred to one core.
        for other in [("PING",), ("MGET", *"abcd"), ("EVAL", "return 1", 4, *"abcd")]:
            client.pipeline_raw([("DEL", "{k}count"), ("MULTI",), other, *[("GET", "{k}")] * (2 * TIMES), ("INCR", "{k}count")])
            _, *values, count = client.call("EXEC")
            kept = values.count(VALUE)
            assert 64 <= kept < 200 and count == 1, (other, kept, count)
            assert all(isinstance(reply, resp.Error) and "the command ran" in reply for reply in values[kept:])


if __name__ == "__main__":
    run_functions([replies_are_bounded])
