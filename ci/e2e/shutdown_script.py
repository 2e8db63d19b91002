"""SIGTERM on a snapshot-only server waits for a busy script, saves its write and stops."""

import tempfile
import time
from pathlib import Path

from e2e.released import serve
from e2e.system_records import run
from judge import resp

SNAPSHOT_ONLY = ("--appendonly", "no", "--save", "3600 1")
SLOW_SCRIPT = """
local start = os.clock()
while os.clock() - start < 3 do end
return redis.call('INCR', KEYS[1])
"""


def stop_during_script(directory: Path, cores: int) -> None:
    with serve(directory, cores, *SNAPSHOT_ONLY) as server, server.client() as client, server.client() as probe:
        run(server, "DBSIZE => 0; CONFIG SET busy-reply-threshold 10")
        client.send(resp.encode(["EVAL", SLOW_SCRIPT, "1", "k"]))
        # The reply is nil until the script starts, and BUSY while it runs.
        while probe.call("GET", "k") is None:
            time.sleep(0.01)
        assert server.stop() == 0, server.log()
        assert client.value() == 1
    with serve(directory, cores, *SNAPSHOT_ONLY) as server:
        run(server, "INCR k => 2")


if __name__ == "__main__":
    for count in (1, 2):
        with tempfile.TemporaryDirectory() as root:
            stop_during_script(Path(root), count)
    print("ok")
