"""Column lists, row filters, and rows that are set aside."""

from judge.connectors import Mirror, Source, call, connector_status, corewheel, new_source
from judge.polling import wait_for
from judge.suite import run_functions, with_fixture


def only_listed_columns_are_read_and_stored(source: Source) -> None:
    source.fill(3)
    source.sql("CREATE USER app REPLICATION; GRANT SELECT (id, n) ON t TO app")
    source.sql("CREATE PUBLICATION corewheel_m FOR TABLE t WITH (publish_via_partition_root)")
    url = source.dsn().replace("postgres@", "app@")
    with corewheel() as server:
        Mirror(url, server, columns="t=n,missing").refuses('column "missing" does not exist')
        Mirror(url, server, columns="u=n").refuses("not spelled like any --table", status=2)
        with Mirror(url, server, columns="t=N", format="json") as mirror:
            mirror.wait_log()
            for statement in ["UPDATE t SET n = 1", "ALTER TABLE t ADD secret int DEFAULT 1, DROP body; UPDATE t SET n = 2"]:
                source.sql(statement)
                mirror.wait_equal(source, server, table="(SELECT id, n FROM t) t")
            assert mirror.copies() == 1
        # The table's owner keeps the other columns from leaving PostgreSQL.
        source.sql("ALTER PUBLICATION corewheel_m SET TABLE t (id, n)")
        with Mirror(url, server, columns="t=id", format="json") as mirror:
            mirror.wait_log()
            source.sql("INSERT INTO t VALUES (9, 9)")
            mirror.wait_equal(source, server, table="(SELECT id FROM t) t")


def rows_enter_and_leave_a_filter(source: Source) -> None:
    source.fill(40, 8000)
    source.sql("UPDATE t SET n = id")
    with corewheel() as server:
        Mirror(source, server, where="t=nn > 1").refuses("the filter of public.t")
        call(server, "SET", "other:1", "x")
        for kind, condition in [("hash", "n % 2 = 0"), ("json", "n % 3 = 0"), ("json", "N > 5 AND body < '8' -- large")]:
            with Mirror(source, server, where=f"t={condition}", format=kind) as mirror:
                mirror.wait_log()
                for statement in ["SELECT", "UPDATE t SET n = n + 1", "UPDATE t SET id = -id", "DELETE FROM t WHERE n % 11 = 0"]:
                    source.sql(statement)
                    mirror.wait_equal(source, server, table=f"t WHERE {condition}")
                assert mirror.copies() == 1
        with Mirror(source, server, "t=other:", name="other", where="t=false") as mirror:
            mirror.wait_log()
            source.sql("INSERT INTO t VALUES (1, 1) ON CONFLICT DO NOTHING; DELETE FROM t; SELECT pg_drop_replication_slot('corewheel_m')")
            source.wait_confirmed()
            assert call(server, "GET", "other:1") == b"x"


def bad_rows_are_set_aside(source: Source) -> None:
    def wait_state(expected: set[int], rejected: int) -> None:
        wait_for("the rows", lambda: {int(key[2:]) for key in call(server, "KEYS", "t:*")} == expected)
        wait_for("the count", lambda: connector_status(server, "m").get("rejected_rows") == rejected)

    bad_values = ["1e400", "[" * 130 + "]" * 130, '"\\ud800"']
    source.sql("ALTER TABLE t ADD j json")
    source.fill(5, 8000)
    source.sql("UPDATE t SET n = 1; UPDATE t SET j = '1e400' WHERE id = 1")
    with corewheel() as server, Mirror(source, server, format="json", where="t=1 / n = 1") as mirror:
        wait_state({2, 3, 4, 5}, 1)
        with source.connect() as connection, connection.transaction():
            for row, value in enumerate(bad_values, 1):
                connection.execute("UPDATE t SET j = %s WHERE id = %s", (value, row))
            connection.execute("UPDATE t SET n = 0 WHERE id = 4; INSERT INTO t VALUES (6, 1)")
        wait_state({5, 6}, 4)
        assert 'set aside the row of key "t:2"' in mirror.log() and "division by zero" in mirror.log()
        # These updates omit the body.
        source.sql("UPDATE t SET j = NULL WHERE id = 1; UPDATE t SET n = 1 WHERE id = 4; DELETE FROM t WHERE id = 2")
        wait_state({1, 4, 5, 6}, 1)
        call(server, "NAMESPACE", "CONFIG", 0, "max-value-size", 9000)
        source.sql("INSERT INTO t VALUES (7, 1, repeat('x', 10000))")
        wait_state({1, 4, 5, 6}, 2)
        call(server, "NAMESPACE", "CONFIG", 0, "max-value-size", 0)
        mirror.stop()
        mirror.start()
        wait_state({1, 4, 5, 6, 7}, 1)
        source.sql("DELETE FROM t WHERE id = 3")
        mirror.wait_equal(source, server)
        source.sql("UPDATE t SET j = '1e400'")
        wait_state(set(), 5)
        source.sql("TRUNCATE t")
        wait_state(set(), 0)
        assert mirror.copies() == 2


if __name__ == "__main__":
    cases = [only_listed_columns_are_read_and_stored, rows_enter_and_leave_a_filter, bad_rows_are_set_aside]
    run_functions(with_fixture(new_source, cases))
