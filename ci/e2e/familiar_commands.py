"""Administrative commands and settings of Redis 8.8 and Valkey 9.1, compared with those servers where they agree on a reply."""

import functools
import os
import time
from typing import Any

from judge import resp
from judge.polling import wait_strictly
from judge.program import resp_server
from judge.redis_cluster import ask
from judge.server import Server
from judge.suite import run_functions, with_fixture

REDIS, VALKEY = os.environ["REDIS8_SERVER"], os.environ["VALKEY_SERVER"]


def case_client_filters(ours: Server) -> None:
    filters = """NAME a; NOT-NAME a; DB 3; NOT-DB 3 NOT-NAME b; CAPA r; NOT-CAPA r; FLAGS P; NOT-FLAGS N; LIB-NAME lib LIB-VER 1;
        NOT-LIB-NAME lib; NOT-LIB-VER 1; IP 127.0.0.1; NOT-IP 127.0.0.1; NOT-TYPE pubsub; TYPE primary; NOT-USER default;
        USER default SKIPME yes; IDLE 1000; MAXAGE 1000; NOT-ADDR 1.2.3.4:5; NOT-LADDR 1.2.3.4:5;
        CAPA x; FLAGS Z; IDLE x; NAME; USER nobody; NOT-TYPE other"""

    def results(server: Server) -> list[Any]:
        clients = {name: server.client() for name in ("a", "b", "c", "me")}
        for name, client in clients.items():
            client.call("CLIENT", "SETNAME", name)
        clients["a"].pipeline_raw([["SELECT", 3], ["CLIENT", "CAPA", "redirect", "other"]])
        clients["b"].pipeline_raw([["CLIENT", "SETINFO", "LIB-NAME", "lib"], ["CLIENT", "SETINFO", "LIB-VER", 1]])
        clients["c"].call("SUBSCRIBE", "news")

        def names(*words: object) -> Any:
            reply = clients["me"].call("CLIENT", "LIST", *words)
            return reply if isinstance(reply, resp.Error) else [name for name in clients if f" name={name} ".encode() in reply]

        listed = [(text, names(*text.split())) for text in filters.split(";")]
        listed.append(("NOT-ID", names("NOT-ID", clients["a"].call("CLIENT", "ID"), clients["b"].call("CLIENT", "ID"))))
        return [*listed, clients["me"].call("CLIENT", "KILL", "NAME", "none"), clients["me"].call("CLIENT", "KILL", "DB", 3), names()]

    with Server(VALKEY) as valkey:
        for expected, actual in zip(results(valkey), results(ours), strict=True):
            assert expected == actual, (expected, actual)


def case_commandlog(ours: Server) -> None:
    value = "x" * (2 << 20)
    keys = [f"key:{number}" for number in range(12)]
    with ours.client() as client:

        def log(kind: str) -> list[Any]:
            entries = client.call("COMMANDLOG", "GET", -1, kind)
            assert client.call("COMMANDLOG", "LEN", kind) == len(entries)
            return [(entry[3][0], entry[2] > 1 << 20, entry[5]) for entry in entries]

        client.call("CLIENT", "SETNAME", "app")
        client.call("SET", "big", value)
        client.call("MSET", *(word for key in keys for word in (key, value[:100_000])))
        client.call("RPUSH", "list", *["y" * 50] * 30_000)
        for read in (["GET", "big"], ["GET", keys[0]], ["MGET", *keys], ["LRANGE", "list", 0, -1]):
            client.call(*read)
        for kind, names in (("large-request", [b"RPUSH", b"MSET", b"SET"]), ("large-reply", [b"LRANGE", b"MGET", b"GET"])):
            assert log(kind) == [(name, True, b"app") for name in names], log(kind)
            assert client.call("COMMANDLOG", "RESET", kind) == b"OK" and not log(kind)
        client.call("CONFIG", "SET", "commandlog-request-larger-than", 0, "commandlog-execution-slower-than", 0)
        client.call("ACL", "SETUSER", "app", ">secret")
        client.call("GET", "small")
        logged = str(client.call("COMMANDLOG", "GET", 9, "large-request"))
        assert "small" in logged and "SETUSER" in logged and "secret" not in logged
        assert "small" in str(client.call("COMMANDLOG", "GET", 9, "slow"))


def case_hotkeys_session(ours: Server) -> None:
    def results(server: Server) -> list[Any]:
        with server.client() as client:
            client.call("HELLO", 3)
            start = ["HOTKEYS", "START", "METRICS", 2, "CPU", "NET", "COUNT", 2]
            replies = [client.call("HOTKEYS", "GET"), client.call("HOTKEYS", "STOP"), client.call(*start), client.call(*start)]
            for size, key in enumerate(["small", "medium", "large"], 1):
                client.pipeline_raw([["SET", key, "x" * 1000 * size]] * 10)
            replies += [client.call("HOTKEYS", "RESET"), client.call("HOTKEYS", "STOP")]
            client.call("SET", "late", "x" * 100_000)
            [report] = client.call("HOTKEYS", "GET")
            replies += [list(report), report[b"by-net-bytes"], report[b"selected-slots"], len(report[b"by-cpu-time-us"])]
            return [*replies, client.call("HOTKEYS", "RESET"), client.call("HOTKEYS", "GET")]

    with Server(REDIS) as redis:
        for expected, actual in zip(results(redis), results(ours), strict=True):
            assert expected == actual, (expected, actual)


def has_fewer_fields(client: resp.Client, count: int) -> bool:
    return bool(client.call("HLEN", "t") < count)


def case_detailed_notifications(ours: Server) -> None:
    script = """HSET h|k f1 a f,2 b; HDEL h|k f1 none; HSETEX h EX 100 FIELDS 2 a 1 b 2; HINCRBY h n 1; HPERSIST h FIELDS 2 a n;
        HEXPIRE h 500 XX FIELDS 2 a b; HGETDEL h FIELDS 2 n none; HGETEX h EX 900 FIELDS 1 a; HPEXPIREAT h 1 FIELDS 1 a;
        SET h|k x; SET h|k y; APPEND h|k z; LPUSH l a; RENAME l h|k; SADD s1 a; SADD s2 b; SUNIONSTORE h|k s1 s2;
        SUNIONSTORE h|k s1; SUNIONSTORE fresh s1; MSET s1 1 q 2; COPY q s2 REPLACE; COPY q other;
        HSET t a 1 b 2; HPEXPIRE t 50 FIELDS 1 a; HPEXPIRE t 50 FIELDS 1 b"""

    def events(server: Server, classes: str) -> list[Any]:
        ask(server, "FLUSHALL")
        ask(server, "CONFIG", "SET", "notify-keyspace-events", classes)
        with server.client() as subscriber, server.client() as client:
            subscriber.call("PSUBSCRIBE", "*")
            found = []
            for line in script.split(";"):
                fields_before = client.call("HLEN", "t")
                client.call(*line.split())
                if "HPEXPIRE t" in line:
                    wait_strictly("the field to expire", functools.partial(has_fewer_fields, client, fields_before))
                    # Corewheel hides a field before it removes it, which a write does at the latest.
                    client.call("HDEL", "t", "none")
                client.call("PUBLISH", "end", "")
                found.append((line, sorted(message[2:] for message in iter(subscriber.value, [b"pmessage", b"*", b"end", b""]))))
            return found

    with Server(REDIS) as redis:
        for classes in ("KEASTIV", "Eoc", "hS"):
            for expected, actual in zip(events(redis, classes), events(ours, classes), strict=True):
                assert expected == actual, (classes, expected, actual)


def case_least_recently_modified(ours: Server) -> None:
    # Each write with a read of its key.
    writes = {
        "SET {} 1": "GET {}",
        "INCR {}": "STRLEN {}",
        "APPEND {} a": "GETRANGE {} 0 1",
        "HSET {} f v": "HGET {} f",
        "RPUSH {} a": "LRANGE {} 0 -1",
        "SADD {} {}": "SCARD {}",
        "ZINCRBY {} 1 a": "ZRANGE {} 0 -1",
        "XADD {} * f v": "XLEN {}",
        "JSON.SET {} $ 1": "JSON.GET {}",
    }
    with ours.client() as client:
        assert client.call("CONFIG", "SET", "maxmemory-policy", "volatile-lrm") == b"OK"
        assert client.call("CONFIG", "GET", "maxmemory-policy")[1] == b"volatile-lrm"
        client.call("CONFIG", "SET", "maxmemory-policy", "allkeys-lrm")

        def idle_s(commands: list[str]) -> list[int]:
            for number, command in enumerate(commands):
                client.call(*command.format(number, time.time()).split())
            return [client.call("OBJECT", "IDLETIME", number) for number in range(len(writes))]

        idle_s(list(writes))
        wait_strictly("the keys to age although they are read", lambda: min(idle_s(list(writes.values()))) >= 3)
        aged = idle_s([])
        assert all(now < before for now, before in zip(idle_s(list(writes)), aged, strict=True)), idle_s([])


def case_small_commands(ours: Server) -> None:
    with ours.client() as client:
        assert client.call("SCRIPT", "SHOW", client.call("SCRIPT", "LOAD", "return 1")) == b"return 1"
        assert client.call("SCRIPT", "SHOW", "0" * 40).startswith("NOSCRIPT")
        assert "not in progress" in client.call("BGSAVE", "CANCEL")
        assert "replica set" in client.call("SHUTDOWN", "FAILOVER")
        assert resp.info(client)["ignored_settings"] == ""
        client.call("CONFIG", "SET", "hz", 50)
        assert resp.info(client)["ignored_settings"] == "hz"
        wait_strictly("the warning", lambda: "hz has no effect" in ours.log())
    with resp_server("--tcp-backlog", "77") as server:
        assert ask(server, "CONFIG", "GET", "tcp-backlog")[1] == b"77"


if __name__ == "__main__":
    cases = [
        case_client_filters,
        case_commandlog,
        case_hotkeys_session,
        case_detailed_notifications,
        case_least_recently_modified,
        case_small_commands,
    ]
    run_functions(with_fixture(resp_server, cases))
