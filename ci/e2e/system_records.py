"""Users, namespaces and run-time settings across backup, restore, hot restart and replication, with real server processes."""

import os
import signal
import subprocess
import time
from pathlib import Path

from judge import resp
from judge.commands import run_script
from judge.polling import wait_strictly
from judge.program import COREWHEEL, resp_server, run_tool
from judge.server import Server
from judge.suite import run_functions, temporary_directory, with_fixture

CHANGES = "NAMESPACE CREATE shop max-keys 2 => 1; ACL SETUSER accounting on >pw role=read-only; ACL SETUSER default >secret"
PROTECTED = "GET k => NOAUTH; AUTH accounting pw; SET k v => NOPERM; SELECT shop; AUTH secret"


def server(*flags: str | Path) -> Server:
    return resp_server("--cluster-ports", "off", *flags, cores=None)


def encrypted_backup_and_restore(root: Path) -> None:
    (root / "key").write_text("\ufeff1 " + "ab" * 32 + " # current\r\n", encoding="utf-8")
    key: list[str | Path] = ["--encryption-key-file", root / "key"]
    with server("--dir", root / "data", *key) as source:
        run_script(source, CHANGES + "; SAVE; ACL SETUSER temporary on >pw")
        time.sleep(0.1)
        before_deletion = str(time.time_ns() // 1_000_000)
        time.sleep(0.1)
        run_script(source, "AUTH secret; ACL DELUSER temporary => 1")
        run_tool("backup", "create", "--dir", root / "data", "--to", root / "store")
    run_tool("check", root / "data", *key)
    assert not any(b"accounting" in path.read_bytes() for path in root.rglob("*") if path.is_file())
    for name, flags, reply in [("latest", [], "WRONGPASS"), ("earlier", ["--to-time", before_deletion], "OK")]:
        run_tool("restore", "--from", root / "store", "--dir", root / name, *flags, *key)
        with server("--dir", root / name, *key) as restored:
            run_script(restored, f"{PROTECTED}; AUTH temporary pw => {reply}")
            wait_strictly("the startup banner", lambda: "  password " in restored.log())
            assert "password required" in " ".join(restored.log().split()), restored.log()


def hot_restart(root: Path) -> None:
    for flags in ([], ["--dir", str(root)]):
        with server(*flags) as old, old.client() as admin:
            run_script(old, CHANGES)
            admin.call("AUTH", "secret")
            wait_strictly("the startup banner", lambda: "durability " in old.log())
            os.kill(old.pid, signal.SIGUSR2)
            wait_strictly("the old process to exit", lambda: not old.alive())
            successor = int(resp.info(admin, "server")["process_id"])
            try:
                run_script(old, PROTECTED)
            finally:
                os.kill(successor, signal.SIGKILL)


def run_time_settings_survive_signals(root: Path) -> None:
    """The data fits only the limit and the encoding that `CONFIG SET` chose. The client's connection is handed from process to process."""
    config = root / "server.toml"
    for flags in ([], ["--dir", str(root / "data"), "--durability", "none"]):
        config.write_text('maxmemory = "8mb"\nmaxmemory-policy = "allkeys-lru"\ntimeout = 1000\nslowlog-max-len = 1\n', encoding="utf-8")
        with server("--cores", "0", "--config", config, *flags) as first, first.client() as client:
            pid = first.pid
            wait_strictly("the startup banner", lambda: "durability " in first.log())
            run_script(first, "CONFIG SET slowlog-max-len 2; CONFIG REWRITE")
            run_script(first, "CONFIG SET slowlog-max-len 3 maxmemory 100mb timeout 2000 hash-max-listpack-value 500")
            client.pipeline_raw([["SET", number, "x" * 100_000] for number in range(200)] + [["HSET", "hash", "field", "x" * 200]])
            config.write_text(config.read_text(encoding="utf-8").replace("1000", "3000"), encoding="utf-8")
            try:
                for _ in range(2):
                    pid = replace_process(first, client, pid)
                    assert (client.call("DBSIZE"), client.call("OBJECT", "ENCODING", "hash")) == (201, b"listpack")
                    values = [client.call("CONFIG", "GET", name)[1] for name in ("maxmemory", "timeout", "slowlog-max-len")]
                    assert values == [b"104857600", b"3000", b"3"], values
                os.kill(pid, signal.SIGHUP)
                wait_strictly("the reload", lambda: "SIGHUP: slowlog-max-len: changed from '3' to '2'" in first.log())
                assert (client.call("CONFIG", "GET", "maxmemory")[1], client.call("DBSIZE")) == (b"104857600", 201)
            finally:
                os.kill(pid, signal.SIGKILL)


def replace_process(first: Server, client: resp.Client, pid: int) -> int:
    """Hot-restarts the server that began as `first`, and returns the new process ID once it handles signals."""
    log = Path(first.log_path)
    banners = log.read_text(encoding="utf-8").count("  durability ")
    os.kill(pid, signal.SIGUSR2)
    wait_strictly("the new process's banner", lambda: log.read_text(encoding="utf-8").count("  durability ") > banners)
    return int(resp.info(client, "server")["process_id"])


def full_sync_from_a_primary(root: Path) -> None:
    with server() as primary, server("--dir", root) as replica, replica.client() as admin:
        run_script(replica, f"{CHANGES}; REPLICAOF 127.0.0.1 {primary.port}")
        admin.call("AUTH", "secret")
        wait_strictly("the replication link", lambda: resp.info(admin, "replication")["master_link_status"] == "up")
        run_script(replica, "AUTH secret; REPLICAOF NO ONE")
        replica.kill()
        replica.start()
        run_script(replica, PROTECTED)


def namespace_file_migrates(root: Path) -> None:
    with server("--dir", root) as upgraded:
        run_script(upgraded, "SET k v")
        upgraded.stop()
        (root / "namespaces").write_text("1 name=shop max-keys=2\n2 name=old\n", encoding="utf-8")
        for script in ["NAMESPACE DROP old", "SELECT old => ERR", "SELECT old => ERR"]:
            upgraded.start()
            run_script(upgraded, f"SELECT shop; MSET {{a}}1 v {{a}}2 v {{a}}3 v => OOM; {script}")
            upgraded.kill()
        assert not (root / "namespaces").exists()


def changes_after_config_rewrite_survive(root: Path) -> None:
    (root / "server.toml").write_text("", encoding="utf-8")
    with server("--dir", root / "data", "--config", root / "server.toml") as rewritten:
        run_script(rewritten, CHANGES + "; ACL SETUSER temporary on >pw; CONFIG REWRITE; ACL DELUSER temporary => 1")
        rewritten.kill()
        rewritten.start()
        run_script(rewritten, PROTECTED + "; AUTH temporary pw => WRONGPASS")


def restart(target: Server) -> None:
    target.kill()
    target.start()


def flags_do_not_undo_changes_after_config_rewrite(root: Path) -> None:
    for number, (name, flags, environment) in enumerate([
        ("server.toml", ["--user", "app on >old"], {}),
        ("redis.conf", ["--user", "app on >old"], {}),
        ("server.toml", ["--set", "user=app on >old"], {}),
        ("server.toml", [], {"COREWHEEL_USER": "app on >old"}),
    ]):
        (root / name).write_text("", encoding="utf-8")
        target = server("--dir", root / str(number), "--config", root / name, *flags)
        target.env = environment
        with target:
            run_script(target, "ACL SETUSER app <old >new; ACL SETUSER added on >pw; CONFIG REWRITE")
            for _ in range(2):
                restart(target)
                run_script(target, "AUTH app old => WRONGPASS; AUTH app new; AUTH added pw")


def config_rewrite_reports_changes_that_flags_would_undo(root: Path) -> None:
    (root / "server.toml").write_text("", encoding="utf-8")
    with server("--config", root / "server.toml", "--user", "app on >old") as target:
        run_script(target, "CONFIG REWRITE; ACL SETUSER app <old >new; CONFIG REWRITE => ERR The config file was rewritten, but flags")
    with server("--config", root / "server.toml") as target:
        run_script(target, "CONFIG REWRITE; AUTH app old => WRONGPASS; AUTH app new")


def an_applied_configuration_is_not_applied_again(root: Path) -> None:
    config = root / "redis.conf"
    config.write_text("requirepass a\n", encoding="utf-8")
    with server("--dir", root / "data", "--config", config) as target:
        run_script(target, "AUTH a; CONFIG SET requirepass b; CONFIG REWRITE; ACL SETUSER default <b >c -flushall")
        restart(target)
        run_script(target, "AUTH b => WRONGPASS; AUTH c; SET k v")
        config.write_text('requirepass d\nnamespaces "1 name=shop"\n', encoding="utf-8")
        os.kill(target.pid, signal.SIGHUP)
        wait_strictly("the reload", lambda: "SIGHUP" in target.log())
        run_script(target, "AUTH d; ACL SETUSER default <d >e; NAMESPACE CONFIG shop name renamed")
        restart(target)
        run_script(target, "AUTH d => WRONGPASS; AUTH e; SELECT renamed; FLUSHALL => NOPERM")


def a_reload_applies_only_what_was_edited(root: Path) -> None:
    config = root / "redis.conf"
    template = 'save ""\nhistory-max-percent 5\nnamespaces "1 name=shop max-keys=1; 2 name={}"\n'
    config.write_text(template.format("log"), encoding="utf-8")
    with server("--config", config) as target, target.client() as client:
        wait_strictly("the startup banner", lambda: "durability " in target.log())
        run_script(target, "NAMESPACE CONFIG shop max-keys 9; NAMESPACE CREATE extra => 3; CONFIG SET history-max-percent 50")

        def check_reload(name: str, reloads: int) -> None:
            config.write_text(template.format(name), encoding="utf-8")
            os.kill(target.pid, signal.SIGHUP)
            wait_strictly("the reload", lambda: target.log().count("SIGHUP: history-max-percent") == reloads)
            run_script(target, f"SELECT extra; SELECT {name}; SELECT shop; SET a 1; SET b 1")
            assert client.call("CONFIG", "GET", "history-max-percent")[1] == b"50"

        check_reload("log", 1)
        check_reload("events", 2)


def protection_is_reported(root: Path) -> None:
    acl = root / "users.acl"
    acl.write_text("", encoding="utf-8")
    report = run_tool("config", "check", "--bind", "0.0.0.0", "--protected-mode", "no", "--aclfile", acl)
    assert "without a password" in report and "users.acl defines no user" in report, report
    acl.write_text("user default on >secret ~* +@all\n", encoding="utf-8")
    assert "warning" not in run_tool("config", "check", "--bind", "0.0.0.0", "--aclfile", acl)
    with server("--aclfile", acl) as protected:
        wait_strictly("the startup banner", lambda: "  password " in protected.log())
        assert "password    required" in protected.log(), protected.log()
        run_script(protected, "AUTH secret; ACL SETUSER guest on nopass")
        url = f"redis://default:secret@127.0.0.1:{protected.port}"
        doctor = subprocess.run([COREWHEEL, "doctor", "-u", url], capture_output=True, text=True, check=False)
        assert "except for guest" in doctor.stdout, doctor


if __name__ == "__main__":
    cases = [
        encrypted_backup_and_restore,
        full_sync_from_a_primary,
        namespace_file_migrates,
        changes_after_config_rewrite_survive,
        flags_do_not_undo_changes_after_config_rewrite,
        config_rewrite_reports_changes_that_flags_would_undo,
        an_applied_configuration_is_not_applied_again,
        a_reload_applies_only_what_was_edited,
        hot_restart,
        run_time_settings_survive_signals,
        protection_is_reported,
    ]
    run_functions(with_fixture(temporary_directory, cases))
