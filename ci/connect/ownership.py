"""A mirror changes only the keys that it wrote."""

from judge.connectors import Mirror, Source, call, corewheel, new_source
from judge.server import Server
from judge.suite import run_functions, with_fixture


def stored_keys(server: Server) -> set[bytes]:
    return set(call(server, "KEYS", "t:*"))


def copies_keep_other_keys(source: Source) -> None:
    source.fill(3)
    with corewheel() as server:
        call(server, "MSET", "t:1:session", "a", "t:online", "b", b"t:\xff", "c")
        others = stored_keys(server)
        with Mirror(source, server) as mirror:
            mirror.wait_log()
            source.sql("DELETE FROM t WHERE id = 3")
            source.wait_confirmed()
            assert stored_keys(server) == others | {b"t:1", b"t:2"}
            # Both look like rows, and one has the key of a former row.
            call(server, "COPY", "t:1", "t:3")
            call(server, "HSET", "t:4", "id", 4)
            source.sql("TRUNCATE t")
            mirror.wait_log("deleted 2 keys")
            assert stored_keys(server) == others | {b"t:3", b"t:4"}


def a_row_does_not_replace_another_key(source: Source) -> None:
    source.fill(1)
    with corewheel() as server:
        call(server, "SET", "t:1", "other")
        call(server, "HSET", "t:50", "other", "field")
        call(server, "EXPIRE", "t:50", 99999)
        Mirror(source, server).refuses("--replace (key t:1)")
        assert not source.sql("SELECT 1 FROM pg_replication_slots")
        assert call(server, "GETDEL", "t:1") == b"other"
        with Mirror(source, server) as mirror:
            mirror.wait_log()
            source.fill(99, first=2)
            mirror.wait_failure("--replace (key t:50)")
            assert stored_keys(server) == {b"t:1", b"t:50"}
            assert call(server, "HGETALL", "t:50") == [b"other", b"field"]
            call(server, "SET", "t:51", "other")
            mirror.command.append("--replace")
            mirror.start()
            mirror.wait_equal(source, server)
            assert call(server, "TTL", "t:50") == -1


if __name__ == "__main__":
    run_functions(with_fixture(new_source, [copies_keep_other_keys, a_row_does_not_replace_another_key]))
