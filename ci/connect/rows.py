"""What a mirror stores: values, keys, TOAST columns and transactions."""

import json
from decimal import Decimal

from judge.connectors import Mirror, Source, call, corewheel, new_source, stored_rows
from judge.polling import wait_for
from judge.server import status_bytes
from judge.suite import run_functions, with_fixture

# Type, the text in a hash, and the value in a document if that is not the same text.
VALUES: list[tuple[str, str, object]] = [
    ("bool", "t", True),
    ("bigint", "-9223372036854775808", -(2**63)),
    ("numeric", "12345678901234567890.10", Decimal("12345678901234567890.10")),
    ("numeric", "1" + "0" * 400, None),
    ("float8", "0.30000000000000004", Decimal("0.30000000000000004")),
    ("float8", "NaN", None),
    ("positive", "5", 5),
    ("text", "", None),
    ("text", "é\r\n\"'\\\x01😀", None),
    ("bytea", "\\x00ff", None),
    ("timestamptz", "2020-01-02 03:04:05+00", None),
    ("jsonb", '{"a": [1, null]}', {"a": [1, None]}),
    ("int[]", "{1,2}", None),
]


def copy_and_replay_store_the_same_values(source: Source) -> None:
    columns = ", ".join(f"c{index} {kind}" for index, (kind, _, _) in enumerate(VALUES))
    source.sql("CREATE DOMAIN positive AS int CHECK (VALUE > 0); ALTER ROLE postgres SET timezone = 'Asia/Tokyo'")
    source.sql(f"CREATE TABLE v (g int GENERATED ALWAYS AS (id) STORED, id int PRIMARY KEY, {columns}, absent text)")
    insert, texts = f"INSERT INTO v VALUES (DEFAULT, %s{', %s' * len(VALUES)})", [text for _, text, _ in VALUES]
    source.sql(insert, 1, *texts)
    with corewheel() as server, Mirror(source, server, "v") as hashes, Mirror(source, server, "v=j:", name="j", format="json") as documents:
        hashes.wait_log()
        documents.wait_log()
        source.sql(insert, 2, *texts)
        source.wait_confirmed()
        fields = {f"c{index}": text for index, text in enumerate(texts)}
        members = {f"c{index}": value or text for index, (_, text, value) in enumerate(VALUES)}
        assert dict(stored_rows(server, "v:")) == {b"v:1": {"id": "1", **fields}, b"v:2": {"id": "2", **fields}}
        for row in (1, 2):
            assert json.loads(call(server, "JSON.GET", f"j:{row}"), parse_float=Decimal) == {"id": row, "absent": None, **members}


def updates_keep_toast_values(source: Source) -> None:
    with corewheel() as server:
        for kind, identity in [("hash", "DEFAULT"), ("json", "DEFAULT"), ("hash", "FULL"), ("json", "USING INDEX t_pkey")]:
            source.sql(f"TRUNCATE t; ALTER TABLE t REPLICA IDENTITY {identity}")
            source.fill(20, 8000)
            with Mirror(source, server, format=kind) as mirror:
                mirror.wait_log()
                for statement in [
                    "UPDATE t SET n = id",
                    "UPDATE t SET n = NULL WHERE id < 5; UPDATE t SET body = NULL WHERE id = 7",
                    "UPDATE t SET id = -id",
                    "UPDATE t SET id = 0 WHERE id = -1; UPDATE t SET id = -1 WHERE id = -2; UPDATE t SET id = -2 WHERE id = 0",
                    "BEGIN; DELETE FROM t; ROLLBACK; DELETE FROM t WHERE id < -10",
                    "UPDATE t SET body = repeat('x', 20000000) WHERE id = -1",
                ]:
                    source.sql(statement)
                    source.wait_confirmed()
                    mirror.wait_equal(source, server)
                assert mirror.copies() == 1


def names_and_keys_are_data(source: Source) -> None:
    table, column, prefix = '"a=""b\'; --\\"', '"x""\'\\].$\n é"', "[p]*\\?"
    source.sql(f'CREATE TABLE {table} ("a b" text, "select" text, {column} text, "{column[2:]} int, PRIMARY KEY ("a b", "select"))')
    source.sql(f'ALTER TABLE {table} ALTER {column} SET STORAGE EXTERNAL, ALTER "a b" SET STORAGE EXTERNAL')
    # The last one makes the key itself a TOAST value.
    parts = ["", ":", "a", "a:", ":a", "%3A", "{x}", "'); --", "\\", "\r\n", "$1", "k" * 2100]
    source.sql(f"INSERT INTO {table} SELECT a, b, repeat('é', 2000) FROM unnest(%s::text[]) a, unnest(%s::text[]) b", parts, parts[:-1])
    with corewheel() as server:
        call(server, "SET", "p-other?", "untouched")
        for kind in ("hash", "json"):
            with Mirror(source, server, f"{table}={prefix}", format=kind) as mirror:
                mirror.wait_log()
                for change in (f'"{column[2:]} = random() * 1000', "\"select\" = \"select\" || '%'"):
                    source.sql(f"UPDATE {table} SET {change}")
                    mirror.wait_equal(source, server, table=table, prefix=prefix, key_columns=2)
                assert mirror.copies() == 1 and "deleted 0 keys" in mirror.log()
        assert call(server, "GET", "p-other?") == b"untouched"


def sweep_deletes_only_keys_without_a_row(source: Source) -> None:
    source.fill(500)
    source.sql("CREATE TABLE c (a char(3), b date, x int, PRIMARY KEY (b, a) INCLUDE (x)); INSERT INTO c VALUES ('ab', '2020-01-02')")
    source.sql("ALTER TABLE t ALTER id TYPE text")
    strays = ["501", "01", "x", "", "1:2", "99999999999"]
    source.sql("INSERT INTO t SELECT unnest(%s::text[])", strays)
    with corewheel() as server, Mirror(source, server, "t", "c") as mirror:
        mirror.wait_log()
        mirror.stop()
        call(server, "SET", "t:2", "old")
        call(server, "HSET", "t:1", "old", "field")
        call(server, "EXPIRE", "t:1", 1000)
        source.sql("DELETE FROM t WHERE n IS NULL; ALTER TABLE t ALTER id TYPE int USING id::int")
        mirror.start()
        mirror.wait_equal(source, server)
        assert f"t: deleted {len(strays)} keys" in mirror.log() and "c: deleted 1 keys" not in mirror.log()
        assert call(server, "TTL", "t:1") == -1


def small_transactions_are_atomic(source: Source) -> None:
    source.fill(240)
    with corewheel() as server, Mirror(source, server) as mirror, server.client() as client:
        mirror.wait_log()
        assert mirror.stop() == 0
        source.sql("DO $$ BEGIN FOR i IN 1..100 LOOP UPDATE t SET n = i; COMMIT; END LOOP; END $$")
        mirror.start()

        def has_caught_up() -> bool:
            client.pipeline_raw([["MULTI"], *(["HGET", f"t:{row}", "n"] for row in range(1, 241))])
            values = set(client.call("EXEC"))
            assert len(values) == 1, values
            return values == {b"100"}

        wait_for("the last transaction", has_caught_up)
        assert mirror.copies() == 1


def memory_is_bounded(source: Source) -> None:
    source.fill(100_000, 1024)
    with corewheel(durable=False) as server, Mirror(source, server) as mirror:
        mirror.wait_log()
        source.sql("UPDATE t SET n = 1")
        source.wait_confirmed(timeout_s=300)
        assert status_bytes(mirror.process.pid, "VmHWM") < 32 << 20
        assert "rows so far" in mirror.log()
        mirror.wait_log("KiB of WAL behind")
        mirror.wait_equal(source, server)


if __name__ == "__main__":
    cases = [
        copy_and_replay_store_the_same_values,
        updates_keep_toast_values,
        names_and_keys_are_data,
        sweep_deletes_only_keys_without_a_row,
        small_transactions_are_atomic,
        memory_is_bounded,
    ]
    run_functions(with_fixture(new_source, cases))
