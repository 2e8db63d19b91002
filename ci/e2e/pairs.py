"""A primary and its replicas over the Redis protocol: messages, promotions, FAILOVER and definitions."""

import contextlib
import os
import signal
import socket
import threading
from collections.abc import Iterator

from e2e.migration import peer, run, settle
from judge import resp
from judge.polling import wait_for, wait_strictly
from judge.process import suspend
from judge.program import resp_server
from judge.server import Server
from judge.suite import run_functions, temporary_directory
from judge.threads import CheckedThread

# A ping that only some servers have received would force a full sync, in Redis too.
NO_PINGS = ("repl-ping-replica-period", "3600")


def ours(*flags: str, cores: int = 3) -> Server:
    return resp_server("--cluster-ports", "off", "--set", "=".join(NO_PINGS), *flags, cores=cores)


def valkey() -> Server:
    return peer("valkey-9.1", f"--{NO_PINGS[0]}", NO_PINGS[1])


def info(server: Server) -> dict[str, str]:
    with server.client() as client:
        return resp.info(client, "all")


def call(server: Server, *arguments: object) -> object:
    with server.client() as client:
        return client.call(*arguments)


def follow(replica: Server, primary: Server) -> None:
    run(replica, f"REPLICAOF 127.0.0.1 {primary.port}")
    wait_linked(replica, primary)


def wait_linked(replica: Server, primary: Server) -> None:
    def is_linked() -> bool:
        fields = info(replica)
        return (fields.get("master_port"), fields.get("master_link_status")) == (str(primary.port), "up")

    wait_strictly("the link", is_linked)


def wait_level(primary: Server, *replicas: Server) -> None:
    """Waits until the replicas have applied the whole stream, under the primary's ID."""

    def position(server: Server) -> tuple[str, str]:
        fields = info(server)
        return fields["master_replid"], fields["master_repl_offset"]

    for replica in replicas:
        settle(primary, replica)
    wait_strictly("equal offsets", lambda: all(position(replica) == position(primary) for replica in replicas))


def count_up(server: Server, times: int) -> None:
    """A repeated or missing part of the stream changes the counters."""
    with server.client() as client:
        client.call("SELECT", 3)
        replies = client.pipeline_raw([["INCR", f"counter:{index % 10}"] for index in range(times * 10)])
        assert not any(reply.startswith(b"-") for reply in replies)


def assert_counted(server: Server, times: int) -> None:
    values = run(server, "SELECT 3; MGET " + " ".join(f"counter:{index}" for index in range(10)))
    assert values == [str(times).encode()] * 10, values


def messages_follow_the_writes_before_them() -> None:
    with ours() as primary, ours(cores=2) as replica, valkey() as other:
        for each in (replica, other):
            follow(each, primary)
        with replica.client() as first, other.client() as second, primary.client() as writer:
            for subscriber in (first, second):
                subscriber.call("SUBSCRIBE", "news")
            pairs = [(["SET", f"key:{index}", index], ["PUBLISH", "news", f"key:{index}"]) for index in range(200)]
            writer.pipeline_raw([command for pair in pairs for command in pair])
            for index in range(200):
                for subscriber, server in ((first, replica), (second, other)):
                    assert subscriber.value() == [b"message", b"news", f"key:{index}".encode()]
                    assert index % 20 or call(server, "EXISTS", f"key:{index}") == 1
            first.call("SSUBSCRIBE", "shard")
            writer.call("EVAL", "redis.call('PUBLISH', 'news', 'script')", 0)
            writer.pipeline_raw([["MULTI"], ["PUBLISH", "news", "transaction"], ["EXEC"], ["SPUBLISH", "shard", "sharded"]])
            assert [first.value()[2] for _ in range(3)] == [b"script", b"transaction", b"sharded"]


def promotions_need_no_full_sync() -> None:
    for kinds in ((ours, ours, ours), (ours, ours, valkey), (valkey, ours, ours), (ours, valkey, ours)):
        with kinds[0]() as old, kinds[1]() as new, kinds[2]() as other:
            for replica in (new, other):
                follow(replica, old)
            count_up(old, 5)
            wait_level(old, new, other)
            # This one misses writes, which it must get from the backlog of a former replica.
            run(other, "REPLICAOF 127.0.0.1 1")
            count_up(old, 5)
            wait_level(old, new)
            previous_id = info(old)["master_replid"]
            run(new, "REPLICAOF NO ONE")
            count_up(new, 5)
            for replica in (other, old):
                follow(replica, new)
            count_up(new, 5)
            wait_level(new, old, other)
            fields = info(new)
            assert (fields["sync_full"], fields["sync_partial_ok"], fields["master_replid2"]) == ("0", "2", previous_id), fields
            for server in (old, new, other):
                assert_counted(server, 20)


def a_server_that_is_ahead_gets_a_full_sync() -> None:
    with ours() as old, ours() as new, ours() as chained:
        follow(new, old)
        follow(chained, new)
        count_up(old, 1)
        wait_level(old, new)
        run(new, "REPLICAOF NO ONE")
        count_up(old, 7)
        count_up(new, 2)
        follow(old, new)
        for replica in (old, chained):
            settle(new, replica)
            assert_counted(replica, 3)
        # The chained replica stayed connected, and its acknowledgements still count.
        assert run(new, "SET last 1; WAIT 2 60000") == 2
        assert (info(new)["sync_full"], info(new)["sync_partial_err"]) == ("2", "1")


def a_promotion_during_a_scan_keeps_the_history() -> None:
    """A full sync is of one offset, so equal offsets mean equal data meanwhile too."""
    with ours() as old, ours() as new, ours() as other, socket.socket() as stalled:
        run(old, "; ".join(f"SETRANGE large:{index} 1000000 x" for index in range(40)))
        for replica in (new, other):
            follow(replica, old)
        stalled.connect(("127.0.0.1", old.port))
        stalled.sendall(b"REPLCONF capa eof\r\n")
        assert stalled.recv(5) == b"+OK\r\n"
        stalled.sendall(b"PSYNC ? -1\r\n")
        wait_strictly("the scan", lambda: "send_bulk" in info(old).get("slave2", ""))
        wait_level(old, new, other)
        run(new, "REPLICAOF NO ONE")
        follow(other, new)
        assert (info(new)["sync_full"], info(new)["sync_partial_ok"]) == ("0", "1")


@contextlib.contextmanager
def counting(*servers: Server) -> Iterator[list[int]]:
    """Increments counters on whichever server accepts it. The list gets the number of acknowledged increments."""
    stop, totals = threading.Event(), []

    def write(key: str) -> None:
        with contextlib.ExitStack() as stack:
            clients = [stack.enter_context(server.client()) for server in servers]
            total = 0
            while not stop.is_set():
                reply = clients[0].call("INCR", key)
                if isinstance(reply, resp.Error):
                    assert "READONLY" in str(reply), reply
                    clients.append(clients.pop(0))
                else:
                    total += 1
                    assert reply == total, (reply, total)
            totals.append(total)

    threads = [CheckedThread(target=write, args=(f"load:{index}",)) for index in range(3)]
    for thread in threads:
        thread.start()
    try:
        yield totals
    finally:
        stop.set()
        for thread in threads:
            thread.join()


def wait_failover_ended(server: Server) -> None:
    wait_strictly("the end of the failover", lambda: info(server)["master_failover_state"] == "no-failover")


def wait_online(primary: Server, count: int) -> None:
    wait_strictly("the replicas", lambda: str(info(primary)).count("state=online") == count)


def failover_loses_no_write() -> None:
    for kind in (ours, valkey):
        with ours() as first, kind() as second, ours() as third:
            for replica in (second, third):
                follow(replica, first)
            wait_level(first, second, third)
            with counting(first, second) as totals:
                for old, new in ((first, second), (second, first), (first, second)):
                    assert run(old, f"FAILOVER TO 127.0.0.1 {new.port}") == b"OK"
                    wait_linked(old, new)
                    wait_failover_ended(old)
                    follow(third, new)
                    wait_online(new, 2)
            wait_level(second, first, third)
            for server in (first, second, third):
                assert sum(map(int, run(server, "MGET load:0 load:1 load:2"))) == sum(totals) > 0
            assert (info(first)["sync_full"], info(second)["sync_full"]) == ("2", "0")


def a_failover_that_cannot_finish_resumes_writes() -> None:
    with ours() as primary, ours() as replica:
        follow(replica, primary)
        wait_level(primary, replica)
        suspend(replica.pid)
        try:
            assert run(primary, "SET before 1; FAILOVER TIMEOUT 200; INCR paused") == 1
            run(primary, "FAILOVER")
            assert info(primary)["master_failover_state"] == "waiting-for-sync"
            assert "already in progress" in str(call(primary, "FAILOVER"))
            assert "not allowed" in str(call(primary, "REPLICAOF", "127.0.0.1", 1))
            os.kill(primary.pid, signal.SIGUSR2)
            wait_strictly("the refusal of a hot restart", lambda: "a FAILOVER is in progress" in primary.log())
            with primary.client() as waiting:
                waiting.send(b"INCR paused\r\n")
                assert run(primary, "CLIENT UNPAUSE; GET paused") == b"1"
                run(primary, "FAILOVER ABORT")
                assert waiting.value() == 2
            assert run(primary, f"FAILOVER TO 127.0.0.1 {replica.port} TIMEOUT 50 FORCE; INCR paused") == 3
        finally:
            os.kill(replica.pid, signal.SIGCONT)
        wait_level(primary, replica)
        # The primary cannot reach this address, so the replica never hears of the failover.
        run(replica, "CONFIG SET replica-announce-ip localhost replica-announce-port 1 replica-announced no; CLIENT KILL TYPE master")
        wait_strictly("the announced address", lambda: "ip=localhost,port=1,state=online" in str(info(primary)))
        assert run(primary, "FAILOVER TO localhost 1; INCR paused") == 4
        wait_level(primary, replica)
        assert (info(primary)["role"], info(primary)["sync_full"], info(replica)["replica_announced"]) == ("master", "1", "0")


def keys_keep_their_indexes_and_namespaces() -> None:
    def found(server: Server, script: str) -> int:
        return run(server, script + " NOCONTENT")[0]

    with temporary_directory() as root, ours() as old, ours("--dir", str(root), cores=2) as new:
        run(new, "FT.CREATE own PREFIX 1 doc: SCHEMA title TAG; NAMESPACE CONFIG 1 durability batch")
        run(old, "NAMESPACE CREATE shop max-keys 100 default-ttl 1000; NAMESPACE CREATE dropped")
        run(old, "FT.CREATE books PREFIX 1 doc: SCHEMA title TEXT; FT.CREATE gone SCHEMA a TAG; HSET doc:1 title quick")
        run(old, "FT.SUGADD hints quick 1; JSON.SET json $ [1]; HSET timed a 1; HEXPIRE timed 1000 FIELDS 1 a")
        run(new, "ACL SETUSER tenant on nopass ~* +@all db=2")
        follow(new, old)
        run(old, "FT.ALIASADD library books; FT.SYNUPDATE books speed quick fast; FT.DROPINDEX gone; NAMESPACE DROP dropped")
        assert run(old, "SELECT shop; FT.CREATE items SCHEMA price NUMERIC; HSET item price 5; WAIT 1 60000") == 1
        run(new, "REPLICAOF NO ONE")
        assert sorted(run(new, "FT._LIST")) == [b"books", b"own"]
        wait_for("the indexes", lambda: found(new, "FT.SEARCH library fast") == found(new, "SELECT shop; FT.SEARCH items *") == 1)
        assert run(new, "FT.SUGGET hints qu") == [b"quick"] and run(new, "JSON.GET json") == b"[1]"
        assert run(new, "HTTL timed FIELDS 1 a")[0] > 0 and run(new, "SELECT shop; SET fresh 1; TTL fresh") > 0
        assert "name=shop" in (names := run(new, "CONFIG GET namespaces")[1].decode()) and "durability=batch" in names, names
        assert "dropped" not in names and "db=2" not in str(run(new, "ACL LIST"))
        # What is dropped while a former primary is away must not come back with it.
        run(new, "FT.DROPINDEX books")
        follow(old, new)
        wait_strictly("the definitions", lambda: run(old, "FT._LIST") == [b"own"])
        new.kill()
        new.start()
        assert wait_for("the stored definitions", lambda: call(new, "SELECT", "shop") == b"OK")


if __name__ == "__main__":
    cases = [
        messages_follow_the_writes_before_them,
        promotions_need_no_full_sync,
        a_server_that_is_ahead_gets_a_full_sync,
        a_promotion_during_a_scan_keeps_the_history,
        failover_loses_no_write,
        a_failover_that_cannot_finish_resumes_writes,
        keys_keep_their_indexes_and_namespaces,
    ]
    run_functions(cases)
