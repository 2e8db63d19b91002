"""etcdctl against Corewheel, over gRPC with TLS and a password."""

import json
import os
import subprocess
import tempfile

from judge.etcd import Etcd, replicated, standalone
from judge.polling import wait_for
from judge.process import process
from judge.program import COREWHEEL
from judge.suite import run_functions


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
    try_lock = [COREWHEEL, "lock", "-p", str(port), "-a", "pw", "--wait", "0", "l", "--", "true"]
    with process(["etcdctl", "lock", "l"], stdout=subprocess.PIPE) as holder:
        assert read_lines(holder, 1).startswith("l/")
        assert subprocess.run(try_lock, capture_output=True, check=False).returncode == 7
        holder.terminate()
        assert etcdctl("lock l echo acquired") == "acquired"
    with process(["etcdctl", "elect", "e", "me"]), process(["etcdctl", "elect", "-l", "e"], stdout=subprocess.PIPE) as observer:
        assert read_lines(observer, 2).endswith(" me")


def check_accounts(etcd: Etcd) -> None:
    assert "root user does not exist" in etcdctl("auth enable", fails=True)
    for command in ("user add root:r", "user add app:a", "role add root", "role add reader", "user grant-role app reader"):
        etcdctl(command)
    assert "already exists" in etcdctl("user add app:other", fails=True) and "not found" in etcdctl("user grant-role app x", fails=True)
    etcdctl("role grant-permission reader read /a/ --prefix")
    etcdctl("role grant-permission reader readwrite /b*")
    assert "one key or for a prefix" in etcdctl("role grant-permission reader read a c", fails=True)
    assert etcdctl("role get reader") == "Role reader KV Read: [/a/, /a0) (prefix /a/) /b* KV Write: /b*"
    # etcdctl 3.4 has no `auth status`.
    assert not etcd.call("auth/status").get("enabled")
    etcdctl("auth enable")
    wait_for("authentication", lambda: etcd.call("auth/status").get("enabled"))
    assert "user name is empty" in etcdctl("get /a/1", fails=True)
    os.environ["ETCDCTL_USER"] = "root:r"
    assert etcdctl("user list") == "app default root" and etcdctl("user get root") == "User: root Roles: root"
    assert {"reader", "root"} <= set(etcdctl("role list").split()) and "invalid auth management" in etcdctl("user delete root", fails=True)
    etcdctl("put /a/1 x")
    etcdctl("user passwd app --interactive=false", "b\n")
    os.environ["ETCDCTL_USER"] = "app:b"
    assert etcdctl("get /a/ --prefix") == "/a/1 x" and etcdctl("put /b* 1") == "OK"
    for command in ("put /a/1 y", "put /bc 1", "user list", "user grant-role app root", "auth disable", "endpoint hashkv", "defrag"):
        assert "permission denied" in etcdctl(command, fails=True), command
    os.environ["ETCDCTL_USER"] = "root:r"
    etcdctl("role revoke-permission reader /b*")
    assert etcdctl("role get reader") == "Role reader KV Read: [/a/, /a0) (prefix /a/) KV Write:"
    etcdctl("role delete reader")
    assert etcdctl("user get app") == "User: app Roles:" and "not granted" in etcdctl("user revoke-role app reader", fails=True)
    etcdctl("user delete app")
    etcdctl("auth disable")
    del os.environ["ETCDCTL_USER"]


def check_replica_set() -> None:
    with replicated(COREWHEEL) as cluster:
        follower = Etcd(cluster.followers()[0].spare_port)
        os.environ["ETCDCTL_ENDPOINTS"] = follower.url
        check_accounts(follower)

        def hashes(revision: int) -> set[int]:
            return {each["HashKV"]["hash"] for each in json.loads(etcdctl(f"endpoint hashkv --cluster --rev {revision} -w json"))}

        first, second = follower.put(b"/a/1", b"y"), follower.put(b"/a/1", b"y")
        cluster.verify()
        assert len(hashes(first)) == len(hashes(second)) == 1 and hashes(first) != hashes(second) == hashes(0)
        assert etcdctl("defrag --cluster").count("Finished defragmenting") == 3


def etcdctl_works() -> None:
    with tempfile.TemporaryDirectory() as directory:
        key, cert = f"{directory}/key", f"{directory}/cert"
        request = f"openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=test -addext subjectAltName=IP:127.0.0.1 -keyout {key} -out {cert}"
        subprocess.run(request.split(), check=True, capture_output=True)
        with standalone(COREWHEEL, "--tls-cert-file", cert, "--tls-key-file", key, "--requirepass", "pw") as (server, etcd):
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
            assert "Unimplemented" in etcdctl("member remove 1", fails=True)
            assert "has a password" in etcdctl("auth disable", fails=True)
            del os.environ["ETCDCTL_CACERT"]
            os.environ["ETCDCTL_ENDPOINTS"] = etcd.url
            assert etcdctl("endpoint status --cluster").startswith(etcd.url)
    del os.environ["ETCDCTL_USER"]
    check_replica_set()


if __name__ == "__main__":
    run_functions([etcdctl_works])
