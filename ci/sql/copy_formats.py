"""COPY as Parquet, against files that pyarrow and DuckDB write and read, and as JSON Lines, against PostgreSQL's JSON functions."""

import datetime
import decimal
import io
import itertools
import random
import tempfile
import unittest
import uuid
from typing import Any

import duckdb
import psycopg
import pyarrow as pa
import pyarrow.parquet as pq

from judge.sql import Connection, Postgres, SqlServer, outcome
from judge.suite import QUICK, run_classes
from sql.queries import run

SETUP = r"""
create extension hstore;
create type mood as enum ('low', 'high');
create type pair as (x int, y text);
create domain price as numeric(7, 2) check (value >= 0);
create table typed (
    id int primary key, b bool, s smallint, j bigint, r real, f float8, n numeric(38, 10), free numeric, t text, c char(3), raw bytea,
    d date, tm time, ts timestamp, tz timestamptz, iv interval, u uuid, doc jsonb, m mood, p pair, cost price, ip inet, h hstore,
    ints int[], texts text[], amounts numeric(4, 1)[], "Odd ""name" text);
insert into typed values
    (1, true, -32768, 9223372036854775807, 0.1, 1e-300, -9999999999999999999999999999.9999999999, 1.50, E'a "b"\n\\é', 'x', '\x00ff',
     '1969-12-31', '23:59:59.999999', '1900-01-01 00:00:00.000001', '2024-06-01 12:00+02', '1 year -2 days 00:00:03',
     'a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11', '{"a": [1, null]}', 'high', (1, 'y'), 9.5, '10.0.0.0/8', 'k=>v',
     '{1,NULL,3}', '{"",b}', '{1.5}', ''),
    (2, false, 0, 0, 'nan', '-inf', 0, 'nan', '', '', '', 'infinity', '24:00', '-infinity', 'infinity', '0', null, '"text"', 'low',
     (null, null), 0, '::1', '', '{}', '{NULL}', '{}', 'x');
insert into typed (id) values (3)
"""
TARGET = """id int, flag bool, amount numeric(12, 3), ratio float8, label text, raw bytea, day date, seen timestamptz, tags text[],
    counts bigint[]"""
SCHEMA = pa.schema(
    [
        pa.field("id", pa.int32(), nullable=False),
        ("flag", pa.bool_()),
        ("amount", pa.decimal128(12, 3)),
        ("ratio", pa.float64()),
        ("label", pa.string()),
        ("raw", pa.binary()),
        ("day", pa.date32()),
        ("seen", pa.timestamp("us", "UTC")),
        ("tags", pa.list_(pa.string())),
        ("counts", pa.list_(pa.int64())),
    ]
)
DELTAS = {"id": "DELTA_BINARY_PACKED", "label": "DELTA_BYTE_ARRAY", "raw": "DELTA_LENGTH_BYTE_ARRAY", "ratio": "BYTE_STREAM_SPLIT"}
WRITER_OPTIONS: list[dict[str, Any]] = [
    {},
    {"compression": "zstd", "data_page_version": "2.0", "row_group_size": 70},
    {"compression": "none", "use_dictionary": False, "data_page_size": 100, "write_batch_size": 7, "write_page_checksum": True},
    {"compression": "none", "use_dictionary": False, "column_encoding": DELTAS, "data_page_version": "2.0"},
    {"use_dictionary": False, "column_encoding": DELTAS, "store_decimal_as_integer": True, "write_page_index": True},
    {"use_deprecated_int96_timestamps": True, "use_compliant_nested_type": False, "version": "1.0", "dictionary_pagesize_limit": 50},
]


def random_rows(rng: random.Random, count: int) -> list[tuple[Any, ...]]:
    def maybe(value: object) -> object:
        return None if rng.random() < 0.2 else value

    def word() -> str:
        return "".join(rng.choices('ab é"\\\n', k=rng.randrange(6)))

    def row() -> list[object]:
        return [
            rng.random() < 0.5,
            decimal.Decimal(rng.randrange(-(10**12) + 1, 10**12)).scaleb(-3),
            rng.uniform(-1, 1),
            word(),
            rng.randbytes(rng.randrange(4)),
            datetime.date.fromordinal(rng.randrange(1, 900_000)),
            datetime.datetime(1970, 1, 1, tzinfo=datetime.UTC) + datetime.timedelta(microseconds=rng.randrange(-(10**15), 10**15)),
            [maybe(word()) for _ in range(rng.randrange(4))],
            [maybe(rng.randrange(-(2**63), 2**63)) for _ in range(rng.randrange(3))],
        ]

    return [(number, *map(maybe, row())) for number in range(count)]


def to_table(rows: list[tuple[Any, ...]]) -> Any:
    return pa.Table.from_pylist([dict(zip(SCHEMA.names, row, strict=True)) for row in rows], SCHEMA)


def to_file(table: Any, **options: Any) -> bytes:
    pq.write_table(table, file := io.BytesIO(), **options)
    return file.getvalue()


def load(connection: Connection, target: str, options: str, data: bytes) -> Any:
    """The number of rows, or the SQLSTATE."""
    try:
        with connection.cursor() as cursor:
            with cursor.copy(f"copy {target} from stdin ({options})".encode()) as copy:
                for start in range(0, len(data), 9973):
                    copy.write(data[start : start + 9973])
            return cursor.rowcount
    except psycopg.Error as error:
        assert error.sqlstate, error
        return error.sqlstate


def unload(connection: Connection, source: str, options: str) -> Any:
    """The data, or the SQLSTATE."""
    try:
        with connection.cursor().copy(f"copy {source} to stdout ({options})".encode()) as copy:
            return b"".join(copy)
    except psycopg.Error as error:
        assert error.sqlstate, error
        return error.sqlstate


def texts(connection: Connection, sql: str) -> object:
    """The rows as text, or the SQLSTATE. The OIDs of user-defined types differ between the servers."""
    result, _ = run(connection, sql)
    return result[2] if isinstance(result, tuple) else result


class CopyFormats(unittest.TestCase):
    server: SqlServer
    ours: Connection
    reference: Connection
    maxDiff = None

    @classmethod
    def setUpClass(cls) -> None:
        cls.server = cls.enterClassContext(SqlServer("--sql-query-memory-mb", "32"))
        cls.ours = cls.enterClassContext(cls.server.wait_ready())
        cls.reference = cls.enterClassContext(cls.enterClassContext(Postgres()).connect())
        for connection in (cls.ours, cls.reference):
            connection.execute(SETUP)

    def create(self, columns: str) -> None:
        self.ours.execute(f"drop table if exists t; create table t ({columns})".encode())

    def test_every_type_survives_both_formats(self) -> None:
        for options in ("format jsonl", "format parquet", "format parquet, compression zstd", "format parquet, compression none"):
            self.create("like typed")
            self.assertEqual(load(self.ours, "t", options.split(",")[0], unload(self.ours, "typed", options)), 3)
            self.assertEqual(texts(self.ours, "table t"), texts(self.reference, "table typed"))
            self.assertEqual(load(self.ours, "t", options.split(",")[0], unload(self.ours, "(table t limit 0)", options)), 0)

    def test_other_programs_read_the_types(self) -> None:
        file = unload(self.ours, "(select s, r, n, free, tm, ts, iv, u, doc, cost, amounts from typed where id = 1)", "format parquet")
        expected = [-32768, 0.10000000149011612, decimal.Decimal("-" + "9" * 28 + "." + "9" * 10), "1.50", datetime.time.max]
        expected += [
            datetime.datetime(1900, 1, 1, microsecond=1),
            "1 year -2 days +00:00:03",
            uuid.UUID("a0eebc999c0b4ef8bb6d6bb9bd380a11"),
        ]
        expected += ['{"a": [1, null]}', decimal.Decimal("9.5"), [decimal.Decimal("1.5")]]
        self.assertEqual(list(pq.read_table(io.BytesIO(file)).to_pylist()[0].values()), expected)
        with tempfile.NamedTemporaryFile(suffix=".parquet", buffering=0) as stored:
            stored.write(file)
            self.assertEqual(list(duckdb.execute(f"from '{stored.name}'").fetchall()[0]), expected)

    def test_random_rows_with_pyarrow(self) -> None:
        for seed, options in itertools.product(range(1 if QUICK else 20), WRITER_OPTIONS):
            with self.subTest(seed=seed, options=options):
                rows = random_rows(random.Random(seed), 400)
                self.create(TARGET)
                self.assertEqual(load(self.ours, "t", "format parquet", to_file(to_table(rows), **options)), len(rows))
                self.assertEqual(outcome(self.ours, "table t order by id"), rows)
                written = pq.read_table(io.BytesIO(unload(self.ours, "(table t order by id)", "format parquet")))
                self.assertEqual(written.to_pylist(), to_table(rows).to_pylist())

    def test_files_of_duckdb_through_psql(self) -> None:
        query = "select g::int id, g * 1.25 amount, 'row ' || g % 7 as label, [g, null] counts, to_days(g::int) span from range(3000) t(g)"
        with tempfile.TemporaryDirectory() as folder:
            for options in ("compression snappy", "compression zstd, parquet_version v2, row_group_size 2048"):
                duckdb.execute(f"copy ({query}) to '{folder}/in' (format parquet, {options})")
                self.create("id bigint, amount numeric(9, 2), label varchar(9), counts int[], span interval")
                script = f"\\copy t from '{folder}/in' (format parquet)\n\\copy t to '{folder}/out' (format parquet, compression zstd)"
                self.server.tool("psql", "-v", "ON_ERROR_STOP=1", stdin=script)
                copied = f"select * replace (span::interval as span) from read_parquet('{folder}/out') order by id"
                self.assertEqual(duckdb.execute(copied).fetchall(), duckdb.execute(f"{query} order by id").fetchall())

    def test_conversions(self) -> None:
        cases = [
            (pa.array([255], pa.uint8()), "smallint", "255"),
            (pa.array([2**32 - 1], pa.uint32()), "bigint", "4294967295"),
            (pa.array([2**64 - 1], pa.uint64()), "numeric", "18446744073709551615"),
            (pa.array([-1], pa.timestamp("ns")), "timestamp", "1970-01-01 00:00:00"),
            (pa.array([86_400_001], pa.timestamp("ms", "UTC")), "date", "1970-01-02"),
            (pa.array([1500], pa.time32("ms")), "time", "00:00:01.5"),
            (pa.array([2.345]), "numeric(3, 1)", "2.3"),
            (pa.array([7]), "text", "7"),
            (pa.array(["{1,2}"]), "int[]", "{1,2}"),
            (pa.array([b"text"]), "text", "text"),
            (pa.array([["high"]]), "mood[]", "{high}"),
            (pa.array([None]), "date", None),
        ]
        for column, declared, text in cases:
            self.create(f"other int default 5, v {declared}")
            file = to_file(pa.table({"ignored": [{"a": [1], "b": 2}], "v": column}))
            self.assertEqual(load(self.ours, "t (v)", "format parquet, ignore_extra_columns", file), 1, declared)
            self.assertEqual(outcome(self.ours, "select other, v::text from t"), [(5, text)])

    def test_nanoseconds_are_rounded_like_text(self) -> None:
        nanos = [1, 499, 501, 999_999_500, 999_999_999, *range(500, 200_000, 1000)]
        texts_given = "".join(f"1969-12-31 00:00:00.{count:09},00:00:00.{count:09}\n" for count in nanos)
        columns = {"ts": pa.array([count - 86_400 * 10**9 for count in nanos], pa.timestamp("ns")), "tm": pa.array(nanos, pa.time64("ns"))}
        self.reference.execute("create temp table t (ts timestamp, tm time)")
        load(self.reference, "t", "format csv", texts_given.encode())
        for is_int96 in (False, True):
            self.create("ts timestamp, tm time")
            load(self.ours, "t", "format parquet", to_file(pa.table(columns), use_deprecated_int96_timestamps=is_int96))
            self.assertEqual(texts(self.ours, "table t order by 1"), texts(self.reference, "table t order by 1"))

    def test_input_without_a_column_is_refused_by_name(self) -> None:
        self.create("id int, p pair, ps pair[]")
        for target, format_name, data, name in [
            ("t (id)", "parquet", to_file(pa.table({"id": [1], "note": ["x"]})), "note"),
            ("t (id)", "parquet", to_file(pa.table({"p": ["(1,y)"], "id": [1]})), "p"),
            ("t", "jsonl", b'{"id": 1, "note": "x"}', "note"),
            ("t", "jsonl", b'{"id": 2, "id": 1}', "id"),
            ("t", "jsonl", b'{"id": 1, "p": {"x": 1, "z": 2}}', "z"),
            ("t", "jsonl", b'{"id": 1, "ps": [[null, {"x": 1, "x": 2}]]}', "x"),
        ]:
            with self.subTest(data[:50]):
                sql = f"copy {target} from stdin (format {format_name}, ignore_extra_columns off)"
                with self.assertRaisesRegex(psycopg.errors.BadCopyFileFormat, f'"{name}"'), self.ours.cursor().copy(sql.encode()) as copy:
                    copy.write(data)
                self.assertEqual(load(self.ours, target, f"format {format_name}", data), "22P04")
                self.assertEqual(load(self.ours, target, f"format {format_name}, ignore_extra_columns", data), 1)
                self.assertEqual(outcome(self.ours, "delete from t returning id"), [(1,)])
        self.assertEqual(load(self.ours, "t", "format csv, ignore_extra_columns", b""), "0A000")
        self.assertEqual(load(self.ours, "t", "format jsonl, ignore_extra_columns maybe", b""), "42601")

    def test_values_that_do_not_fit(self) -> None:
        cases = [
            ([1, 70000], "smallint", "22003"),
            (["x"], "int", "22P02"),
            (["long"], "varchar(3)", "22001"),
            ([b"\xff"], "text", "22021"),
            (["\0"], "text", "22021"),
            ([1, None], "int not null", "23502"),
            ([1, 1], "int primary key", "23505"),
            ([-1], "price", "23514"),
            ([True], "date", "42804"),
            ([[1]], "int", "42804"),
            ([[[1]]], "int[]", "0A000"),
            ([{"x": 1}], "pair", "0A000"),
            (pa.array([2**62], pa.timestamp("ms")), "timestamp", "22P04"),
            (pa.array([-(2**30)], pa.date32()), "date", "22008"),
            ([1], "int, missing int", "42703"),
        ]
        for values, declared, code in cases:
            self.create(f"v {declared}")
            self.assertEqual(load(self.ours, "t", "format parquet", to_file(pa.table({"v": values}))), code, declared)
            self.assertEqual(outcome(self.ours, "table t"), [])
        for value, code in [("'{{1}}'::int[]", "0A000"), ("'nan'::numeric(5)", "22003"), ("'294276-12-31'::timestamp", "22008")]:
            self.assertEqual(unload(self.ours, f"(select {value})", "format parquet"), code)

    def test_limits(self) -> None:
        self.create("v text")
        for size, code in [(17 << 20, "54000"), (40 << 20, "53200"), (129 << 20, "54000")]:
            file = to_file(pa.table({"v": ["x" * size]}), compression="zstd", use_dictionary=False, write_statistics=False)
            self.assertEqual(load(self.ours, "t", "format parquet", file), code, size)
        self.assertEqual(load(self.ours, "t", "format parquet", b"PAR1" + bytes(33 << 20)), "22P04")
        footer = bytes(33 << 20)
        self.assertEqual(load(self.ours, "t", "format parquet", b"PAR1" + footer + len(footer).to_bytes(4, "little") + b"PAR1"), "53200")
        self.assertEqual(load(self.ours, "t", "format parquet", to_file(pa.table({"v": ["x"]}), compression="brotli")), "0A000")
        self.assertEqual(load(self.ours, "t", "format jsonl", b" " * (33 << 20)), "53200")
        large = pq.ParquetFile(
            io.BytesIO(unload(self.ours, "(select repeat('x', 100000) || g from generate_series(1, 500) g)", "format parquet"))
        )
        self.assertEqual((large.read().num_rows, large.num_row_groups > 1), (500, True))

    def test_damaged_files(self) -> None:
        self.create(TARGET)
        rng = random.Random(1)
        files = [to_file(to_table(random_rows(rng, 20)), store_schema=False, **options) for options in WRITER_OPTIONS]
        for data in (b"", b"PAR1", b"PAR1PAR1", b"id,flag\n", files[0][:-1], files[0][:4] + files[0][-100:], b"PAR1\xff\xff\xff\xffPAR1"):
            self.assertEqual(load(self.ours, "t", "format parquet", data), "22P04", data[:20])
        results = set()
        for _ in range(300 if QUICK else 10_000):
            damaged = bytearray(rng.choice(files))
            start = rng.randrange(len(damaged))
            damaged[start : start + 5] = rng.choice([b"\xfe\xff\xff\xff\x07", rng.randbytes(1) + damaged[start + 1 : start + 5]])
            with self.ours.transaction(force_rollback=True):
                results.add(load(self.ours, "t", "format parquet", bytes(damaged)))
        self.assertIn("22P04", results)
        self.assertLessEqual({result for result in results if not isinstance(result, str)}, {20})
        self.assertNotIn("XX000", results)
        self.assertEqual(outcome(self.ours, "table t"), [])

    def test_a_damaged_page_header_does_not_mix_columns(self) -> None:
        self.create("a int, b int")
        table = pa.table({"a": range(8), "b": range(100, 108)})
        options = {"use_dictionary": False, "write_statistics": False, "write_page_checksum": True, "store_schema": False}
        file = to_file(table, compression="none", data_page_size=1, write_batch_size=4, **options)
        for position in range(4, pq.ParquetFile(io.BytesIO(file)).metadata.row_group(0).column(1).data_page_offset):
            with self.ours.transaction(force_rollback=True):
                if load(self.ours, "t", "format parquet", file[:position] + bytes([file[position] ^ 2]) + file[position + 1 :]) == 8:
                    self.assertEqual(outcome(self.ours, "select count(*) from t where b - a = 100"), [(8,)], position)

    def test_a_stated_value_length_is_charged(self) -> None:
        self.create("v bytea[]")
        width = 0x4000
        table = pa.table({"v": pa.array([[bytes(width)] + [None] * 5000], pa.list_(pa.binary(width)))})
        file = to_file(table, use_dictionary=False, use_byte_stream_split=True, write_statistics=False)
        self.assertEqual(load(self.ours, "t", "format parquet", file), "53200")

    def test_json_lines_as_other_programs_write_them(self) -> None:
        self.create("id int, h hstore[]")
        data = '\ufeff{"id": 1, "ID": 5}\r\n{"id": 2, "h": [{"a": "1", "b": null}, "c=>2"]}\n'.encode()
        self.assertEqual(load(self.ours, "t", "format jsonl, ignore_extra_columns", data), 2)
        self.assertEqual(unload(self.ours, "t", "format jsonl"), b'{"id":1,"h":null}\n{"id":2,"h":[{"a": "1", "b": null},{"c": "2"}]}\n')
        self.ours.execute('alter table t add "userId" int')
        for line in (b'{"ID": 3}', b'{"userid": 3}'):
            self.assertEqual(load(self.ours, "t", "format jsonl, ignore_extra_columns", line), "22P04", line)

    def test_json_lines_match_postgresql(self) -> None:
        query = "select id, b, j, f, n, free, t, raw, d, ts, tz, iv, doc, m, p, ints, '{{1},{2}}'::int[] as grid from typed order by id"
        expected = "".join(f"{line}\n" for (line,) in outcome(self.reference, f"select to_json(q)::text from ({query}) q"))
        self.assertEqual(unload(self.ours, f"({query})", "format jsonl").decode(), expected)
        self.assertEqual(unload(self.ours, "(select '[1,\n2]'::json as j)", "format jsonl"), b'{"j":[1, 2]}\n')
        lines = [
            '{"id": 1, "unknown": {"deep": [1]}, "t": {"a": 1}, "n": 1e-3, "doc": "x", "ints": [[1], [2]], "texts": "{a}"}',
            '{"\\u0069d": "2", "t": "\\ud83d\\ude00", "p": {"y": 5}, "b": "yes", "doc": null, "id": 3}  ',
            "{}",
            '{"id": 1.5}',
            '{"t": "\\u0000"}',
            '{"c": "long"}',
            '{"cost": -1}',
            '{"ints": [[[[[[[1]]]]]]]}',
        ]
        self.create("like typed")
        self.ours.execute("alter table t alter id drop not null")
        for line in lines:
            expected_rows = texts(self.reference, f"select * from json_populate_record(null::typed, '{line}')")
            loaded = load(self.ours, "t", "format jsonl, ignore_extra_columns", f"\r\n{line}\r\n \r\n".encode())
            self.assertEqual(texts(self.ours, "table t") if loaded == 1 else loaded.encode(), expected_rows, line)
            self.ours.execute("delete from t")
        for line in ("[1]", "null", '{"id": 1} {"id": 2}', '{"id":\n1}', '{"id": 1'):
            self.assertEqual(load(self.ours, "t", "format jsonl", line.encode()), "22P04", line)

    def test_dates_and_times_in_text(self) -> None:
        rng = random.Random(2)
        parts = [
            ["0000", "0001", "1999", "2024", "9999"],
            ["-02-29", "-03-10", "-11-03", "-13-01", "-12-31"],
            ["", " 01:30:00", " 02:30:00", " 23:59:60", " 24:00:00", " 12:60:00"],
            ["", "", ".5", ".000001", ".9999995"],
            ["", "", "+00", "-08", "+15", "+16", "+05:30", " BC"],
        ]
        for connection in (self.ours, self.reference):
            connection.execute("create table clock (d date, ts timestamp, tz timestamptz); set timezone = 'America/New_York'")
            self.addCleanup(connection.execute, "reset timezone")
        for _ in range(200 if QUICK else 3000):
            year, day, time, fraction, zone = map(rng.choice, parts)
            text = year + day + (time and time + fraction + zone)
            ours, expected = (load(each, "clock", "format csv", f"{text},{text},{text}\n".encode()) for each in (self.ours, self.reference))
            self.assertEqual(ours, expected, text)
        self.assertEqual(run(self.ours, "table clock"), run(self.reference, "table clock"))

    def test_options_and_privileges(self) -> None:
        self.create("v int")
        for options in ("format parquet, header", "format jsonl, delimiter ','", "format jsonl, null ''", "format csv, compression zstd"):
            self.assertEqual(unload(self.ours, "t", options), "0A000", options)
        self.assertEqual(unload(self.ours, "t", "format parquet, compression gzip"), "22023")
        self.assertEqual(unload(self.ours, "(select 1 as a, 2 as a)", "format jsonl"), "42701")
        self.assertEqual(outcome(self.ours, "copy t to 'file' (format parquet)"), "0A000")
        self.ours.execute("create role reader; insert into t values (1), (2); set role reader")
        self.addCleanup(self.ours.execute, "reset role")
        self.assertEqual((unload(self.ours, "t", "format parquet"), load(self.ours, "t", "format jsonl", b"{}")), ("42501", "42501"))
        self.ours.execute("reset role; grant all on t to reader; alter table t enable row level security")
        self.ours.execute("create policy first on t using (v = 1); set role reader")
        self.assertEqual(pq.read_table(io.BytesIO(unload(self.ours, "t", "format parquet"))).to_pylist(), [{"v": 1}])


if __name__ == "__main__":
    run_classes()
