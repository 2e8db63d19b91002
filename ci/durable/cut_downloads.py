"""Restores and verifications through a proxy that cuts the downloads from an S3 stand-in."""

import contextlib
import http.client
import os
import random
import subprocess
import tempfile
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

from durable.stores import S3, Bucket, environment
from judge.polling import wait_for
from judge.ports import LOOPBACK
from judge.program import COREWHEEL
from judge.server import Server
from judge.suite import run_functions

STORE = "s3://bucket/cut"
# It does not compress, and is uploaded in three parts.
VALUE = random.Random(1).randbytes(17 << 20)
# A download of the value is cut more often than one request is retried.
RESPONSE_BYTES_MAX = 1 << 20


@contextlib.contextmanager
def cutting_proxy(target_port: int, resumed_bytes_max: int) -> Iterator[int]:
    """Limits the body of each response, and that of a request for a range to `resumed_bytes_max`. Yields the port."""

    class Proxy(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            with contextlib.closing(http.client.HTTPConnection(LOOPBACK, target_port)) as connection:
                connection.request("GET", self.path, headers=dict(self.headers))
                response = connection.getresponse()
                self.send_response_only(response.status)
                for name, value in response.getheaders():
                    self.send_header(name, value)
                self.end_headers()
                self.wfile.write(response.read(resumed_bytes_max if "Range" in self.headers else RESPONSE_BYTES_MAX))

    with ThreadingHTTPServer((LOOPBACK, 0), Proxy) as proxy:
        threading.Thread(target=proxy.serve_forever, daemon=True).start()
        yield proxy.server_port
        proxy.shutdown()


def run(port: int, *arguments: str | Path) -> subprocess.CompletedProcess[str]:
    return subprocess.run([COREWHEEL, *arguments], env=os.environ | environment(port), capture_output=True, text=True, timeout=900)


def cut_downloads_resume_or_fail_without_blaming_the_backup() -> None:
    with S3() as s3, tempfile.TemporaryDirectory() as folder:
        Bucket(s3, "bucket", "")
        data, restored = Path(folder, "data"), Path(folder, "restored")
        with Server([COREWHEEL, "server"], extra=["--dir", str(data)]) as server, server.client() as client:
            client.call("SET", "key", VALUE)
            client.call("SAVE")
        run(s3.port, "backup", "create", "--dir", data, "--to", STORE).check_returncode()

        with cutting_proxy(s3.port, resumed_bytes_max=RESPONSE_BYTES_MAX) as port:
            done = run(port, "restore", "--from", STORE, "--dir", restored)
            assert done.returncode == 0, done
        with Server([COREWHEEL, "server"], extra=["--dir", str(restored)]) as server, server.client() as client:
            wait_for("the value", lambda: client.call("GET", "key") == VALUE)

        with cutting_proxy(s3.port, resumed_bytes_max=0) as port:
            done = run(port, "backup", "verify", "--checksums-only", "--from", STORE)
        output = done.stdout + done.stderr
        assert done.returncode == 1 and f"cannot read {STORE}/" in output and "damaged" not in output.lower(), done


if __name__ == "__main__":
    run_functions([cut_downloads_resume_or_fail_without_blaming_the_backup])
