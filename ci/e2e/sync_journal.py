"""After a crash, the server and every offline tool see the writes that only the sync journal holds."""

import contextlib
import shutil
import subprocess
from pathlib import Path

from judge import resp
from judge.commands import connect
from judge.program import durable_server, run_tool
from judge.suite import run_functions, temporary_directory, with_fixture

FIXTURE = Path(__file__).resolve().parents[1] / "fixtures/formats/v6-journal.tar.xz"
JOURNAL = "log/sync.journal"
CLIENTS = 8
PIPELINE = 32
KEYS = [f"key:{number}" for number in range(CLIENTS * PIPELINE)]
ROUNDS = 20
LARGE = b"0123456789" * 10_000
ATTEMPTS = 20


def crash_under_load(directory: Path) -> None:
    """Leaves each of `KEYS` with the value `ROUNDS`, and `LARGE` under two names that it was not written to."""
    with durable_server(directory, 8, "--log-segment-bytes", "1mb") as server, contextlib.ExitStack() as stack:
        clients = [stack.enter_context(connect(server)) for _ in range(CLIENTS)]
        clients[0].call("SET", "built", LARGE)
        clients[0].call("RENAME", "built", "renamed")
        clients[0].call("COPY", "renamed", "copied")
        for count in range(1, ROUNDS + 1):
            for number, client in enumerate(clients):
                client.send(b"".join(resp.encode(["INCR", key]) for key in KEYS[number::CLIENTS]))
            assert all(client.value() == count for client in clients for _ in range(PIPELINE))
        server.kill()


def is_whole(directory: Path, large: bytes | None = LARGE) -> bool:
    with durable_server(directory, 3) as server, connect(server) as client:
        assert client.call("MGET", "built", "renamed", "copied") == [None, large, large]
        return client.call("MGET", *KEYS) == [str(ROUNDS).encode()] * len(KEYS)


def copy_of(directory: Path, name: str) -> Path:
    return Path(shutil.copytree(directory, directory.with_name(name)))


def depends_on_journal(directory: Path) -> bool:
    if not (directory / JOURNAL).exists():
        return False
    copy = copy_of(directory, f"{directory.name}-without")
    (copy / JOURNAL).unlink()
    return not is_whole(copy)


def damage_large_value(directory: Path) -> None:
    """Only one segment has it: it was written alone, and renamed and copied by reference."""
    (segment,) = (path for path in directory.glob("log/*") if LARGE in path.read_bytes())
    segment.write_bytes(segment.read_bytes().replace(LARGE, LARGE[::-1]))


def check_tools(crashed: Path) -> None:
    assert is_whole(copy_of(crashed, "started"))
    run_tool("check", crashed)

    store = crashed.with_name("backups")
    run_tool("backup", "create", "--dir", crashed, "--to", store)
    run_tool("restore", "--from", store, "--dir", crashed.with_name("restored"))
    assert is_whole(crashed.with_name("restored"))

    repaired = copy_of(crashed, "repaired")
    damage_large_value(repaired)
    run_tool("repair", "--skip", repaired)
    assert is_whole(repaired, large=None)

    assert is_whole(crashed)
    assert not (crashed / JOURNAL).exists()


def a_killed_servers_directory(root: Path) -> None:
    # The cores write their segments within 10 ms, so a late kill leaves nothing to the journal alone.
    for attempt in range(ATTEMPTS):
        crashed = root / f"crashed-{attempt}"
        crash_under_load(crashed)
        if depends_on_journal(crashed):
            return check_tools(crashed)
    raise AssertionError("no crash left a write only in the journal")


def the_fixture(root: Path) -> None:
    subprocess.run(["tar", "-xf", FIXTURE, "-C", root], check=True)
    assert depends_on_journal(root / "data")
    check_tools(root / "data")


def a_clean_shutdown_leaves_no_journal(root: Path) -> None:
    with durable_server(root, 8) as server, connect(server) as client:
        for _ in range(ROUNDS):
            client.pipeline_raw([["INCR", key] for key in KEYS])
        assert (root / JOURNAL).exists()
        server.stop()
    assert not (root / JOURNAL).exists()


def crashes_leave_no_unused_segments(root: Path) -> None:
    allocated_bytes = []
    for crashes in range(3):
        with durable_server(root, 8, "--log-segment-bytes", "4mb") as server, connect(server) as client:
            assert client.call("INCR", "starts") == crashes + 1
            server.kill()
        allocated_bytes.append(sum(512 * path.stat().st_blocks for path in (root / "log").glob("*.log")))
    assert allocated_bytes[-1] < 1.1 * allocated_bytes[0], allocated_bytes


if __name__ == "__main__":
    cases = [a_killed_servers_directory, the_fixture, a_clean_shutdown_leaves_no_journal, crashes_leave_no_unused_segments]
    run_functions(with_fixture(temporary_directory, cases))
