"""`import` reads compressed files and plain tables, and `--check` examines a source without changing it."""

import gzip
import os
import re
from pathlib import Path

from judge import resp
from judge.program import resp_server, run_tool
from judge.redis_cluster import RedisCluster, ask
from judge.server import Server
from judge.suite import run_functions, with_arguments

PEERS = [os.environ[name] for name in ("REDIS7_SERVER", "REDIS8_SERVER", "VALKEY_SERVER")]


def url(server: Server) -> str:
    return f"redis://127.0.0.1:{server.port}"


def case_compressed_files(ours: Server) -> None:
    folder = Path(ours.folder.name)
    ask(ours, "FLUSHALL")
    ask(ours, "MSET", "a", 1, "b", "x" * 100_000)
    for form in ("rdb", "jsonl", "csv"):
        run_tool("export", form, folder / f"keys.{form}", "--from", url(ours))
        packed = folder / f"keys.{form}.gz"
        whole = gzip.compress((folder / f"keys.{form}").read_bytes())
        ask(ours, "FLUSHALL")
        packed.write_bytes(whole[:-20])
        assert packed.name in run_tool("import", packed, "--to", url(ours), status=1)
        packed.write_bytes(whole)
        assert "verified: 2 keys" in run_tool("import", packed, "--to", url(ours), "--restart")
        assert ask(ours, "MGET", "a", "b") == [b"1", b"x" * 100_000]


def case_table(ours: Server) -> None:
    path = Path(ours.folder.name, "users.csv")
    ask(ours, "FLUSHALL")
    path.write_text('\ufeffid;name;note\r\n007;Zoë;"a;b\nc"\r\n8;=1+1;x\r\n')
    assert "--hash-key" in run_tool("import", path, "--to", url(ours), status=1)
    run_tool("import", path, "--to", url(ours), "--hash-key", "user:{id}")
    assert ask(ours, "HMGET", "user:007", "id", "name", "note") == [b"007", "Zoë".encode(), b"a;b\nc"]
    assert ask(ours, "HGET", "user:8", "name") == b"=1+1"
    ask(ours, "FLUSHALL")
    causes = {"id,name\n1,a\n1,b\n": "line 3", "name\na\n": "id", "id,name\n1,a,b\n": "line 2", "id,a,a\n1,2,3\n": "twice"}
    for text, cause in causes.items():
        path.write_text(text)
        assert cause in run_tool("import", path, "--to", url(ours), "--hash-key", "user:{id}", status=1), text
        assert ask(ours, "DBSIZE") == 0


def case_ambiguous_table(ours: Server) -> None:
    """The error names the line, and a flag that imports the file."""
    path = Path(ours.folder.name, "books.tsv")
    for text, line, flags, title in [
        ('id\ttitle\n1\t"Dune" in paperback\n', 2, ["--no-quotes"], b'"Dune" in paperback'),
        ("Exported\tMonday\nid\ttitle\n1\tDune\n", 1, ["--header-line", "2"], b"Dune"),
    ]:
        ask(ours, "FLUSHALL")
        path.write_text(text)
        command = ["import", path, "--to", url(ours), "--hash-key", "book:{id}"]
        report = run_tool(*command, status=1)
        assert f"line {line}" in report and " ".join(flags) in report and ask(ours, "DBSIZE") == 0, report
        run_tool(*command, *flags)
        assert ask(ours, "HGET", "book:1", "title") == title and ask(ours, "DBSIZE") == 1


def case_concatenated_tables(ours: Server) -> None:
    path = Path(ours.folder.name, "both.csv")
    path.write_text("\ufeffkey,value\nk1,v\n\ufeffkey,value\nk2,v\n")
    assert "line 3: a byte-order mark" in run_tool("import", path, "--to", url(ours), status=1)
    ask(ours, "FLUSHALL")


def case_data_beside_keys(ours: Server) -> None:
    with resp_server() as source:
        ask(source, "SET", "key", 1)
        ask(source, "JOB.ADD", "mail", "invoice")
        assert "job queues" in run_tool("import", url(source), "--check", status=3)
        for flags, status in (([], 3), (["--scan"], 3), (["--match", "key"], 0)):
            ask(ours, "FLUSHALL")
            report = run_tool("import", url(source), "--to", url(ours), *flags, status=status)
            assert ("not copied: job queues" in report) == (status == 3), report


def case_check_of_default_servers(ours: Server) -> None:
    for binary in PEERS:
        with Server(binary, extra=["--repl-diskless-sync-delay", "0"]) as source:
            ask(source, "DEBUG", "POPULATE", 60_000, "key", 200)
            changes = resp.info(source.client())["rdb_changes_since_last_save"]
            report = run_tool("import", url(source), "--check")
            assert "nothing was found that would not work" in report, report
            assert resp.info(source.client())["rdb_changes_since_last_save"] == changes
            needed = re.search(r"about ([\d.]+) MiB", report)
            assert needed, report
            ask(ours, "FLUSHALL", "SYNC")
            run_tool("import", url(source), "--to", url(ours), "--no-verify")
            used = int(resp.info(ours.client())["used_memory_dataset"])
            assert 0.8 < float(needed[1]) * 2**20 / used < 1.25, (report, used)


def case_check_finds_problems(_: Server) -> None:
    with RedisCluster(PEERS[1], flags=["--maxmemory-policy", "allkeys-lfu"]) as source:
        ask(source.nodes[0], "VADD", "b", "VALUES", 2, 1, 0, "element")
        report = run_tool("import", source.url, "--check", status=3)
        for finding in ("primaries: 3", "command VADD", "type vectorset", "maxmemory-policy allkeys-lfu"):
            assert finding in report, report


if __name__ == "__main__":
    cases = [
        case_compressed_files,
        case_table,
        case_ambiguous_table,
        case_concatenated_tables,
        case_data_beside_keys,
        case_check_of_default_servers,
        case_check_finds_problems,
    ]
    with resp_server() as corewheel:
        run_functions(with_arguments(cases, corewheel))
