"""`connect sink --read-through`. A flush keeps the rows, so most cases use one in place of eviction."""

import contextlib
import signal
import socket
from typing import Any

from connect._read_through import ReadThrough, Worker, cache, error_of, exchange, http_get, loads, modelled
from connect._sink import Database, Sqlite, connect, pipeline, rows, sinks
from judge import resp
from judge.connectors import Source, call, corewheel, crash, new_source
from judge.polling import wait_for
from judge.ports import reserve_ports
from judge.server import Server
from judge.suite import run_functions, with_fixture

# The tags `a` and `b` belong to different shards.
DATA = [
    "MSET k:{a}1 10 k:{a}2 20 k:{b}1 30",
    "SET k:timed v PXAT 4000000000000",
    "HSET k:hash f 1 g 2",
    "HPEXPIREAT k:hash 4000000000000 FIELDS 1 g",
    "RPUSH k:{a}list 3 1 2",
    "RPUSH k:{b}list x",
    "SADD k:{a}set 1 2",
    "SADD k:{b}set 2 3",
    "ZADD k:zset 1.5 m",
    "XADD k:stream 5-5 f v",
    "JSON.SET k:json $ [1,2]",
    "PFADD k:hll a b",
]
# Commands that are separated by `;` form one pipeline. In each line, no key is used twice, so that all are missing at first.
ROUNDS = [
    "GET k:{a}1; GET k:{b}1; INCR k:{a}2; PEXPIRETIME k:timed; HPEXPIRETIME k:hash FIELDS 2 f g; BLPOP k:{a}list k:{b}list 0; "
    "SINTER k:{a}set k:{b}set; ZINCRBY k:zset 1 m; XREAD BLOCK 1 STREAMS k:stream $; JSON.ARRAPPEND k:json $ 3; PFCOUNT k:hll; GET k:none",
    "MGET k:{a}1 k:none k:{b}1; SET k:{a}2 x NX; SET k:timed w KEEPTTL; HGET k:hash f; LMOVE k:{a}list k:{b}list LEFT LEFT; "
    "SMOVE k:{a}set k:{b}set 2; TYPE k:zset; XADD k:stream 1-1 f v; EXISTS k:json k:hll",
    "MULTI; INCR k:{a}1; INCR k:{b}1; EXEC; MULTI; GET k:{a}2; LLEN k:{a}list; EXEC; CACHE.GET k:timed; BRPOP k:{b}list 0; "
    "SUNIONSTORE k:{a}set k:{b}set; RENAMENX k:zset k:json",
    "EVAL return{redis.call('incr',KEYS[1]),redis.call('incr',KEYS[2])} 2 k:{a}1 k:{b}1; EVAL return(redis.call('get',KEYS[1])) 1 k:{a}2; "
    "PERSIST k:timed; SORT k:{a}list; SMEMBERS k:{a}set; DEL k:hash k:{b}set k:none; GET k:hash; MSETNX k:zset 1 k:new 1",
    "WATCH k:{a}1; GET k:{a}1; MULTI; INCR k:{a}1; EXEC; MULTI; GET k:{a}2; GET k:{b}1; EXEC; EXISTS k:hash k:{b}set k:new; TTL k:timed",
]


def waiting(server: Server) -> int:
    with server.client() as client:
        return int(resp.info(client, "everything")["requests_waiting_for_keys"])


def commands_match_a_namespace_without_a_sink() -> None:
    with cache(Sqlite()) as (server, _), server.client() as backed, server.client() as plain:
        plain.call("SELECT", 1)
        for line in [";".join(DATA), *ROUNDS]:
            for command, found, expected in zip(line.split(";"), exchange(backed, line), exchange(plain, line), strict=True):
                assert found == expected, f"{command} returned {found!r}, not {expected!r}"
            assert exchange(backed, "FLUSHDB; DBSIZE") == [b"OK", 0]
        assert exchange(plain, "SET k:{a}2 other; MOVE k:{a}2 0; COPY k:{a}2 k:{b}1 DB 0") == [b"OK", 0, 0]
        assert loads(server)["failed"] == 0


def front_ends() -> None:
    def memcached(request: bytes, end: bytes = b"\r\n") -> bytes:
        with socket.create_connection(("127.0.0.1", port), timeout=60) as connection:
            connection.sendall(request + b"\r\n")
            reply = b""
            while not reply.endswith(end):
                reply += connection.recv(4096)
            return reply

    port = reserve_ports()
    with cache(Sqlite(), "--memcached-port", str(port)) as (server, sink):
        for key in "abcde":
            assert memcached(b"set k:%s 77 0 2\r\n41" % key.encode()) == b"STORED\r\n"
        with_token = memcached(b"gets k:a", b"END\r\n")
        call(server, "FLUSHDB")
        assert memcached(b"gets k:a", b"END\r\n") == with_token
        assert memcached(b"get k:b", b"END\r\n") == b"VALUE k:b 77 2\r\n41\r\nEND\r\n"
        assert memcached(b"incr k:c 1") == b"42\r\n"
        assert memcached(b"add k:d 0 0 1\r\nx") == b"NOT_STORED\r\n"
        status, body = wait_for("the gateway", lambda: http_get(server, "/v1/keys/k:e"))
        assert status == 200 and b"41" in body, body
        sink.stop()
        connect("sink", sink.database, server, "--prefix=k:", "--read-through", "--load-timeout-ms=100", "--once")
        assert memcached(b"get k:z").startswith(b"SERVER_ERROR")
        assert http_get(server, "/v1/keys/k:z")[0] == 503

        # `connect load` restores an item whole, and leaves an existing key's flags alone.
        connect("sink", sink.database, server, "--prefix=k:", "--drop", "--force")
        call(server, "FLUSHDB")
        assert memcached(b"set k:b 5 0 1\r\nx") == b"STORED\r\n"
        assert "4 keys loaded, 1 already existed" in connect("load", sink.database, server)
        assert memcached(b"gets k:a", b"END\r\n") == with_token
        assert memcached(b"get k:b", b"END\r\n") == b"VALUE k:b 5 1\r\nx\r\nEND\r\n"
        connect("load", sink.database, server, "--replace")
        assert memcached(b"get k:b", b"END\r\n") == b"VALUE k:b 77 2\r\n41\r\nEND\r\n"


def simultaneous_misses_make_one_query(source: Source) -> None:
    with cache(source) as (server, sink), contextlib.ExitStack() as stack:
        pipeline(server, [["SET", "k:resident", 1]])
        sink.wait_equal(server)
        # The view counts the queries for the key, and holds them until the lock is released.
        source.sql("""
            ALTER TABLE corewheel_keys RENAME TO stored; CREATE SEQUENCE queries;
            INSERT INTO stored VALUES ('k:hot', 'string', '7', NULL);
            CREATE FUNCTION counted(value bytea) RETURNS bytea STABLE LANGUAGE plpgsql
                AS 'BEGIN PERFORM nextval(''queries''), pg_advisory_xact_lock(1); RETURN value; END';
            CREATE VIEW corewheel_keys AS SELECT key, type, counted(value) AS value, expires_at FROM stored""")
        holder = stack.enter_context(source.connect())
        holder.execute("SELECT pg_advisory_lock(1)")
        clients = [stack.enter_context(server.client()) for _ in range(1000)]
        for client in clients:
            client.send(resp.encode(["GET", "k:hot"]))
        wait_for("1,000 waiters", lambda: waiting(server) == len(clients))
        # Nothing else waits for the database.
        others = "GET k:resident; DBSIZE; EVAL return(1) 1 {k:hot}a; SET {k:hot}a 1; MGET {a}1 {b}1"
        assert exchange(stack.enter_context(server.client()), others) == [b"1", 1, 1, b"OK", [None, None]]
        holder.execute("SELECT pg_advisory_unlock(1)")
        assert [client.value() for client in clients] == [b"7"] * len(clients)
        assert source.sql("SELECT last_value, is_called FROM queries") == [(1, True)]
        assert loads(server) == {"found": 1, "absent": 0, "failed": 0}


def loads_are_not_sent_back_and_absence_is_remembered() -> None:
    database = Sqlite()
    with cache(database, absent_ms=3_600_000) as (server, sink):
        database.sql("INSERT INTO corewheel_keys VALUES ('k:row', 'list', '[ \"spaced\" ]', NULL), ('k:old', 'string', 'v', 5)")
        database.sql("INSERT INTO corewheel_keys VALUES ('k:bad', 'list', '{', NULL)")
        assert pipeline(server, [["LINDEX", "k:row", 0], ["GET", "k:old"]]) == [b"spaced", None]
        assert [call(server, "GET", "k:none") for _ in range(3)] == [None] * 3
        assert loads(server) == {"found": 1, "absent": 2, "failed": 0}
        assert "row in the sink's table is invalid" in error_of(server, "LLEN", "k:bad")
        call(server, "SET", "k:bad", "fixed")
        wait_for("the write", lambda: database.sql("SELECT 1 FROM corewheel_keys WHERE value = 'fixed'"))
        assert database.sql("SELECT value FROM corewheel_keys WHERE key = 'k:row'") == [('[ "spaced" ]',)]
        sink.stop()
        crash(server)
        assert wait_for("the logged load", lambda: call(server, "LINDEX", "k:row", 0)) == b"spaced"


def errors_are_never_absence() -> None:
    database = Sqlite()
    with cache(database) as (server, sink), server.client() as client:
        pipeline(server, [["MSET", "k:{a}", 1, "k:{b}", 2, "k:{a}2", 3], ["FLUSHDB"]])
        assert "read-through" in error_of(server, "MIGRATE", "127.0.0.1", server.port, "k:{a}2", 1, 1000)
        assert "read-through" in error_of(server, "SORT", "list", "BY", "k:*")
        assert "read-through" in error_of(server, "CACHE.SET", "k:t", "v", "EX", 9, "TAGS", 1, "tag")
        sink.stop(signal.SIGKILL)
        assert "pass --read-through" in connect("sink", database, server, "--prefix=k:", "--once", status=1)
        connect("sink", database, server, "--prefix=k:", "--read-through", "--load-timeout-ms=100", "--once")
        both = "k:{a} k:{b}"
        for command in ["GET k:{a}", "INCR k:{b}", f"DEL {both}", f"MGET {both}", f"EVAL return(1) 2 {both}", f"BLPOP {both} 0"]:
            assert error_of(server, *command.split()).startswith("TRYAGAIN the key is not in memory"), command
        assert "TRYAGAIN" in exchange(client, "MULTI; SET {a} 1; INCR k:{a}; EXEC")[-1]
        wait_for("a connector that counts as down", lambda: "is not running" in error_of(server, "GET", "k:{a}"))
        # A request that has waited for a script starts its load during a retry of the waiters.
        with server.client() as scripted:
            scripted.send(resp.encode(["EVAL", "local t = os.clock() while os.clock() - t < 0.5 do end", 1, "{a}"]))
            for _ in range(200):
                assert client.call("GET", "k:{a}").startswith("TRYAGAIN")
            assert scripted.value() is None
        # These need no row.
        assert exchange(client, "GET {a}; SET k:{b} 5; DEL k:{b}; GET k:{b}; SELECT 1; GET k:{a}") == [None, b"OK", 1, None, b"OK", None]
        sink.start()
        assert wait_for("loads", lambda: pipeline(server, [["MGET", "k:{a}", "k:{b}"]])) == [[b"1", None]]


def erasure_and_flushes(database: Database) -> None:
    def erase(prefix: str) -> dict[bytes, Any]:
        reply = call(server, "NAMESPACE", "ERASE", 0, prefix)
        return dict(zip(reply[::2], reply[1::2], strict=True))

    with cache(database) as (server, sink):
        pipeline(server, [*(["SET", f"k:{user}:{index}", 1] for user in "abc" for index in range(50)), ["FLUSHDB"], ["GET", "k:a:0"]])
        wait_for("a complete erasure", lambda: erase("k:a:")[b"complete"])
        assert {key[:4] for key in rows(database)} == {b"k:b:", b"k:c:"}
        assert erase("other:")[b"skipped-stores"] == 0
        # An erasure outlasts the server, and takes its place among writes and flushes.
        sink.stop()
        pipeline(server, [["SET", "k:b:before", 1], ["FLUSHDB"]])
        assert erase("k:b:")[b"complete"] == 0
        pipeline(server, [["SET", "k:b:after", 1], ["FLUSHDB"]])
        crash(server)
        sink.start()
        assert wait_for("loads", lambda: call(server, "MGET", "k:b:0", "k:b:before", "k:b:after")) == [None, None, b"1"]
        wait_for("the rows", lambda: [key for key in rows(database) if key.startswith(b"k:b:")] == [b"k:b:after"])
        sink.stop()
        with ReadThrough(database, server, delete_on_flush=True, load_timeout_ms=60_000):
            assert wait_for("loads", lambda: call(server, "GET", "k:c:0")) == b"1"
            assert pipeline(server, [["FLUSHDB"], ["GET", "k:c:1"]]) == [b"OK", None]
            wait_for("no rows", lambda: not rows(database))


def loads_do_not_wait_for_the_commit_of_a_flush() -> None:
    """That commit waits for the command on two shards that follows it, and the sink's next page for the commit."""
    with cache(Sqlite(), load_timeout_ms=10_000) as (server, _), server.client() as client, server.client() as flusher:
        for number in range(1, 21):
            assert exchange(client, "INCR k:{a}n; MSET k:{a}x 1 k:{b}x 1") == [number, b"OK"]
            flusher.send(resp.encode(["FLUSHDB"]))
            assert exchange(client, "DEL k:{a}x k:{b}x k:{b}none") == [2]
            assert flusher.value() == b"OK"
        assert loads(server)["failed"] == 0


def erasure_in_sqlite() -> None:
    erasure_and_flushes(Sqlite())


def access() -> None:
    database = Sqlite()
    with corewheel() as server:
        rights = "on >secret db=0 +sink +memory|usage +select +role +replicaset|status +scan".split()
        call(server, "ACL", "SETUSER", "reader", *rights, "%R~k:*")
        call(server, "ACL", "SETUSER", "sink", *rights, "~k:*")
        assert "NOPERM" in connect("sink", database, server, "--prefix=k:", "--read-through", "--user=reader", "-a", "secret", status=1)
        with ReadThrough(database, server, user="sink", password="secret", load_timeout_ms=60_000) as sink, server.client() as reader:
            sink.wait_log()
            assert call(server, "INCR", "k:n") == 1
            name = sinks(server)[0]["name"]
            replies = exchange(reader, f"AUTH reader secret; SINK MISSES {name}; SINK FILL {name} 1 k:a ABSENT 0 - -; SINK DROP {name}")
            assert all(reply.startswith("NOPERM") for reply in replies[1:]), replies
            assert call(server, "SINK", "FILL", name, 1, "k:unasked", "ABSENT", 0, "", "") == 0
            assert "syntax" in error_of(server, "SINK", "FILL", name, 1, "k:a", "ABSENT", 0, "", "", "extra")
            assert "overlap" in error_of(server, "SINK", "CREATE", "second", "k", "READTHROUGH", 100, 0)


def model_with_kills(source: Source) -> None:
    """The short form of full/read_through.py."""
    with cache(source, "--maxmemory", "4mb", "--maxmemory-policy", "allkeys-lru", load_timeout_ms=3000) as (server, sink):

        def crash_connector() -> None:
            sink.stop(signal.SIGKILL)
            sink.start()

        with modelled(source, [Worker(name, [server], 4 << 20, seed=1) for name in range(2)]) as advance:
            for fault in (crash_connector, source.restart, lambda: crash(server)):
                advance(50)
                fault()
            advance(100)
        assert loads(server)["found"] > 0


if __name__ == "__main__":
    on_sqlite = [commands_match_a_namespace_without_a_sink, front_ends, loads_are_not_sent_back_and_absence_is_remembered]
    on_sqlite += [errors_are_never_absence, erasure_in_sqlite, access, loads_do_not_wait_for_the_commit_of_a_flush]
    run_functions([*on_sqlite, *with_fixture(new_source, [simultaneous_misses_make_one_query, erasure_and_flushes, model_with_kills])])
