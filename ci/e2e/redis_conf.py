"""A server runs from a redis.conf: daemonize, pidfile, logfile, SIGHUP, CONFIG REWRITE and hot restart."""

import os
import signal
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from judge.polling import TIMEOUT_S, wait_strictly
from judge.program import COREWHEEL
from judge.resp import Client
from judge.server import Server, free_port
from judge.suite import run_functions, temporary_directory, with_fixture


def run(*args: str | Path, **env: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run([COREWHEEL, *args], capture_output=True, text=True, timeout=TIMEOUT_S, env=os.environ | env, check=False)


@contextmanager
def daemon(conf: Path, pidfile: Path) -> Iterator[int]:
    started = run("server", conf, "--cores", "0,0")
    assert started.returncode == 0, started
    try:
        yield int(pidfile.read_text())
    finally:
        os.kill(int(pidfile.read_text()), signal.SIGTERM)
        wait_strictly("removal of the PID file", lambda: not pidfile.exists())


def check_lifecycle(folder: Path) -> None:
    port = free_port()
    conf, pidfile, log = folder / "redis.conf", folder / "redis.pid", folder / "redis.log"
    conf.write_text(
        f"# keep me\nbind 127.0.0.1\nport {port}\ndir {folder}\ndaemonize yes\npidfile redis.pid\nlogfile redis.log\n"
        "databases 512\nappendonly yes\nappendfsync everysec\nrequirepass first\nhz 20\nuser app on >pw ~* +@all\n"
    )
    with daemon(conf, pidfile) as pid, Client(port) as client:
        wait_strictly("loading", lambda: "serving:" in log.read_text())
        assert client.call("PING").startswith("NOAUTH")
        assert [client.call("AUTH", "first"), client.call("SELECT", "511"), client.call("SET", "k", "v")] == [b"OK"] * 3

        conf.write_text(conf.read_text().replace("everysec", "always").replace("first", "second") + "save 900 1\n")
        os.kill(pid, signal.SIGHUP)
        wait_strictly("the reload", lambda: "SIGHUP: requirepass: changed" in log.read_text())
        assert [client.call("CONFIG", "GET", name)[1] for name in ("durability", "snapshot-interval-s")] == [b"batch", b"900"]
        assert log.read_text().count("no effect: hz") == 1, log.read_text()

        assert client.call("CONFIG", "SET", "timeout", "900", "requirepass", "third one") == b"OK"
        assert client.call("CONFIG", "REWRITE") == b"OK"
        assert conf.read_text().startswith("# keep me\n")

        assert run("server", conf).returncode == 1, "the port and the directory are in use"
        assert int(pidfile.read_text()) == pid
        os.kill(pid, signal.SIGUSR2)
        wait_strictly("the hot restart", lambda: pidfile.read_text() not in ("", f"{pid}\n"))
        assert client.call("GET", "k") == b"v"

    with daemon(conf, pidfile), Client(port) as client:
        wait_strictly("loading", lambda: client.call("AUTH", "third one") == b"OK" and client.call("DBSIZE") == 0)
        assert client.call("CONFIG", "GET", "timeout")[1] == b"900"
        assert [client.call("AUTH", "app", "pw"), client.call("SELECT", "511"), client.call("GET", "k")] == [b"OK", b"OK", b"v"]
    checked = run("check", folder)
    assert checked.returncode == 0, checked

    # Redis can still read the rewritten file.
    with Server([os.environ["REDIS7_SERVER"], str(conf)], password="third one") as redis, Client(redis.port) as client:
        assert client.call("AUTH", "app", "pw") == b"OK"
        assert client.call("CONFIG", "GET", "timeout")[1] == b"900"


def check_log_rotation(folder: Path) -> None:
    port = free_port()
    conf, log = folder / "redis.conf", folder / "redis.log"
    conf.write_text(f"port {port}\nhttp-port 0\ndir {folder}\ndaemonize yes\npidfile redis.pid\nlogfile redis.log\ndbfilename dump.rdb\n")
    (folder / "other.rdb").touch()
    with daemon(conf, folder / "redis.pid") as pid, Client(port) as client:
        wait_strictly("startup", lambda: all(text in log.read_text() for text in ("serving:", "  password")))
        assert log.read_text().count("corewheel import") == 1, log.read_text()
        rotated = log.rename(folder / "redis.log.1")
        log.mkdir()
        os.kill(pid, signal.SIGHUP)
        wait_strictly("the failure to reopen", lambda: "logfile: cannot reopen" in rotated.read_text())
        log.rmdir()
        os.kill(pid, signal.SIGHUP)
        wait_strictly("the new log", lambda: log.exists() and "SIGHUP" in log.read_text())
        assert client.call("CONFIG", "SET", "loglevel", "debug") == b"OK"
        wait_strictly("a line from the gateway", lambda: "gateway log settings updated" in log.read_text())


def check_redaction(folder: Path, hides: str) -> None:
    """The replay report, skipped keys and failed replicated commands quote user data only if that is allowed."""
    fixture = Path(__file__).resolve().parents[1] / "fixtures/released/0.1.0/clock-skew.tar.xz"
    subprocess.run(["tar", "-xf", fixture, "-C", folder], check=True)
    keys = (folder / "acknowledged.txt").read_text().split()
    flags = ["--dir", str(folder / "data"), "--hide-user-data-from-log", hides]
    with Server([COREWHEEL, "server"], cores="0,0", extra=flags) as server, Client(server.port) as client:
        wait_strictly("recovery", lambda: "serving:" in server.log())
        assert any(f'"{key}"' in server.log() for key in keys) == (hides == "no"), server.log()

        assert client.call("CONFIG", "SET", "hide-user-data-from-log", "yes" if hides == "no" else "no") == b"OK"
        with Server(os.environ["REDIS8_SERVER"]) as redis, Client(redis.port) as primary:
            primary.call("CONFIG", "SET", "repl-diskless-sync-delay", "0")
            primary.call("ARSET", "private-key", "0", "private-value")
            assert client.call("REPLICAOF", "127.0.0.1", str(redis.port)) == b"OK"
            wait_strictly("the full sync", lambda: "full sync finished" in server.log())
            primary.call("ARSET", "private-key", "1", "private-value")
            wait_strictly("the skipped command", lambda: "skipped ARSET" in server.log())
        assert ("private-" in server.log()) == (hides == "yes"), server.log()


def check_sources(folder: Path) -> None:
    conf = folder / "redis.conf"
    conf.write_text(f"dir {folder}\nport 7001\nmaxmemory 1gb\nio auto\nappendonly yes\ntimeout 1\nloglevel debug\nmaxclients 9\n")
    flags = ["--port=7002", "--maxmemory=2gb", "--io=epoll", "--durability=none", "--timeout=2", "--log-levels=warn"]
    sources = {line.split()[0]: line.rpartition("# ")[2] for line in run("config", "show", conf, *flags).stdout.splitlines()}
    for name, flag in zip(("port", "maxmemory", "io", "appendonly", "timeout", "loglevel"), flags, strict=True):
        assert sources[name] == flag.partition("=")[0], (name, sources[name])
    assert sources["maxclients"] == str(conf)


def check_peer_directives(folder: Path) -> None:
    """Every parameter of Redis and Valkey is accepted with the value that they report."""
    conf = folder / "all.conf"
    for peer in ("REDIS7_SERVER", "REDIS8_SERVER", "VALKEY_SERVER"):
        with Server(os.environ[peer]) as server, Client(server.port) as client:
            reply = [word.decode() for word in client.call("CONFIG", "GET", "*")]
        conf.write_text("".join(f'{name} "{value}"\n' for name, value in zip(reply[::2], reply[1::2], strict=True)))
        checked = run("config", "check", conf)
        assert checked.returncode == 0, (peer, checked.stderr)


def check_config_command() -> None:
    changed = run("config", "show", "--changed", "--timeout", "5", "--bind", "127.0.0.1").stdout
    assert [line.split()[0] for line in changed.splitlines()] == ["bind", "timeout"], changed
    checked = run("config", "check", OTEL_EXPORTER_OTLP_ENDPOINT="localhost:4317")
    assert checked.returncode == 0 and "ignoring OTEL_EXPORTER_OTLP_ENDPOINT" in checked.stderr, checked


def check_user_data_is_hidden(folder: Path) -> None:
    check_redaction(folder, "yes")


def check_user_data_is_shown(folder: Path) -> None:
    check_redaction(folder, "no")


if __name__ == "__main__":
    cases = [check_lifecycle, check_log_rotation, check_sources, check_peer_directives, check_user_data_is_hidden, check_user_data_is_shown]
    run_functions([check_config_command, *with_fixture(temporary_directory, cases)])
