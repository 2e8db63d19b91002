"""etcdctl against Corewheel, over gRPC with TLS and a password."""

import json
import os
import subprocess
import sys
import tempfile
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from judge.etcd import process, standalone


def etcdctl(arguments: str, stdin: str = "", *, fails: bool = False) -> str:
    done = subprocess.run(["etcdctl", *arguments.split()], input=stdin, capture_output=True, text=True, timeout=90, check=False)
    assert (done.returncode != 0) == fails, done
    return done.stderr if fails else " ".join(done.stdout.split())


def read_lines(child: "subprocess.Popen[bytes]", count: int) -> str:
    assert child.stdout
    return " ".join(child.stdout.readline().decode().strip() for _ in range(count))


def check_keys_and_leases() -> None:
    assert etcdctl("put /a 1") == "OK" and etcdctl("put /a 2 --prev-kv") == "OK /a 1"
    assert etcdctl("txn", 'value("/a") = "2"\n\nput /b 3\n\nget /a\n\n') == "SUCCESS OK"
    assert etcdctl("get / --prefix --order DESCEND") == "/b 3 /a 2" and etcdctl("get /a --rev 2") == "/a 1"
    with process(["etcdctl", "watch", "/", "--prefix", "--rev", "4"], stdout=subprocess.PIPE) as watch:
        assert read_lines(watch, 3) == "PUT /b 3"
        assert etcdctl("del /b") == "1" and read_lines(watch, 2) == "DELETE /b"
    etcdctl("compaction 4")
    for command in ("get /a --rev 2", "watch /a --rev 2"):
        assert "required revision has been compacted" in etcdctl(command, fails=True)
    assert "request is too large" in etcdctl("put /large", "x" * 1_600_000, fails=True)
    lease = etcdctl("lease grant 600").split()[1]
    etcdctl(f"put /c --lease {lease}", "x" * 1_000_000)
    assert len(etcdctl("get /c --print-value-only")) == 1_000_000 and lease in etcdctl("lease list")
    assert "TTL(600)" in etcdctl(f"lease keep-alive --once {lease}") and "[/c]" in etcdctl(f"lease timetolive {lease} --keys")
    etcdctl(f"lease revoke {lease}")
    assert etcdctl("get /c") == ""


def check_locks(port: int) -> None:
    try_lock = [os.environ["COREWHEEL"], "lock", "-p", str(port), "-a", "pw", "--wait", "0", "l", "--", "true"]
    with process(["etcdctl", "lock", "l"], stdout=subprocess.PIPE) as holder:
        assert read_lines(holder, 1).startswith("l/")
        assert subprocess.run(try_lock, capture_output=True, check=False).returncode == 7
        holder.terminate()
        assert etcdctl("lock l echo acquired") == "acquired"
    with process(["etcdctl", "elect", "e", "me"]), process(["etcdctl", "elect", "-l", "e"], stdout=subprocess.PIPE) as observer:
        assert read_lines(observer, 2).endswith(" me")


def main() -> None:
    with tempfile.TemporaryDirectory() as directory:
        key, cert = f"{directory}/key", f"{directory}/cert"
        request = f"openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=test -addext subjectAltName=IP:127.0.0.1 -keyout {key} -out {cert}"
        subprocess.run(request.split(), check=True, capture_output=True)
        with standalone(os.environ["COREWHEEL"], "--tls-cert-file", cert, "--tls-key-file", key, "--requirepass", "pw") as (server, etcd):
            url = etcd.url.replace("http", "https")
            os.environ.update(ETCDCTL_ENDPOINTS=url, ETCDCTL_CACERT=cert, ETCDCTL_DIAL_TIMEOUT="60s", ETCDCTL_COMMAND_TIMEOUT="60s")
            assert "user name is empty" in etcdctl("get /a", fails=True)
            assert "authentication failed" in etcdctl("get /a --user default:wrong", fails=True)
            os.environ["ETCDCTL_USER"] = "default:pw"
            check_keys_and_leases()
            check_locks(server.port)
            assert url in etcdctl("member list") and json.loads(etcdctl("endpoint health -w json"))[0]["health"]
            status = json.loads(etcdctl("endpoint status -w json"))[0]["Status"]
            assert status["leader"] == status["header"]["member_id"] and status["dbSize"] > 0, status
            assert "Unimplemented" in etcdctl("user list", fails=True)
            del os.environ["ETCDCTL_CACERT"]
            os.environ["ETCDCTL_ENDPOINTS"] = etcd.url
            assert etcdctl("endpoint status --cluster").startswith(etcd.url)
    print("etcdctl: passed")


if __name__ == "__main__":
    main()
