"""Searches through `hnsw` and `ivfflat` indexes, compared with exact searches of the same snapshot."""

import contextlib
import random
import subprocess
import unittest
from typing import Any, ClassVar

from judge.polling import wait_for
from judge.sql import Connection, SqlServer, outcome
from judge.suite import run_classes
from sql.tables import FIXTURE

CLASSES = {"<->": "vector_l2_ops", "<+>": "vector_l1_ops", "<#>": "vector_ip_ops", "<=>": "vector_cosine_ops"}
DIMENSIONS = 16
ROWS = 2000


def vector(rng: random.Random) -> str:
    return str([round(rng.uniform(-1, 1), 3) for _ in range(DIMENSIONS)])


def nearest(target: str, where: str = "true", symbol: str = "<->", count: int = 10) -> str:
    return f"SELECT id FROM item WHERE {where} ORDER BY v {symbol} '{target}' LIMIT {count}"


def exact(session: Connection, sql: str) -> Any:
    """No index yields the order of another expression."""
    return outcome(session, sql.replace("ORDER BY ", "ORDER BY 0 + (").replace(" LIMIT", ") LIMIT"))


def plan(session: Connection, sql: str) -> str:
    return "\n".join(line for (line,) in session.execute(f"EXPLAIN {sql}"))


def link(session: Connection, sql: str) -> None:
    session.execute(sql)
    wait_for("the graph", lambda: "Unlinked Vectors: 0" in plan(session, sql))


class VectorIndexes(unittest.TestCase):
    server: ClassVar[SqlServer]

    @classmethod
    def setUpClass(cls) -> None:
        cls.server = cls.enterClassContext(SqlServer())

    def setUp(self) -> None:
        self.rng = random.Random(1)
        self.name = self.id().rpartition(".")[2]
        self.server.tool("createdb", self.name)
        self.session = self.connect()
        self.session.execute(f"CREATE EXTENSION vector; CREATE TABLE item (id int PRIMARY KEY, v vector({DIMENSIONS}))")
        with self.session.cursor().copy("COPY item FROM STDIN") as rows:
            rows.write("".join(f"{number}\t{vector(self.rng)}\n" for number in range(ROWS)))
        self.target = vector(self.rng)

    def connect(self) -> Connection:
        return self.enterContext(contextlib.closing(self.server.wait_ready(self.name)))

    def recall(self, symbol: str = "<->") -> float:
        """The part of the ten nearest rows that the index finds."""
        rng = random.Random(2)
        queries = [nearest(vector(rng), symbol=symbol) for _ in range(10)]
        link(self.session, queries[0])
        return sum(len(set(outcome(self.session, sql)) & set(exact(self.session, sql))) for sql in queries) / 100

    def test_each_distance_and_restart(self) -> None:
        for symbol, name in CLASSES.items():
            self.session.execute(f"CREATE INDEX {name} ON item USING hnsw (v {name})")
            self.assertIn(f"Index Scan using {name}", plan(self.session, nearest(self.target, symbol=symbol)))
            self.assertGreater(self.recall(symbol), 0.9, symbol)
        self.server.restart()
        self.session = self.connect()
        self.assertGreater(self.recall(), 0.9)
        self.assertIn(f"Graph Vectors: {ROWS}", plan(self.session, nearest(self.target)))

    def test_options_change_the_recall(self) -> None:
        self.session.execute("CREATE INDEX sparse ON item USING hnsw (v vector_l2_ops) WITH (m = 2, ef_construction = 4)")
        self.session.execute("SET hnsw.ef_search = 10")
        sparse = self.recall()
        self.session.execute("SET hnsw.ef_search = 400")
        self.assertGreater(self.recall(), sparse + 0.1)
        self.session.execute("SET hnsw.ef_search = 10; DROP INDEX sparse; CREATE INDEX ON item USING ivfflat (v) WITH (lists = 5)")
        self.assertGreater(self.recall(), sparse + 0.1)
        self.session.execute("SET ivfflat.probes = 5")
        self.assertEqual(self.recall(), 1)
        self.session.execute("ALTER TABLE item ADD free vector, ADD wide vector(2001)")
        for sql, code in {
            "SET hnsw.ef_search = 1001": "22023",
            "CREATE INDEX ON item USING hnsw (v vector_l2_ops) WITH (m = 40)": "22023",
            "CREATE INDEX ON item USING hnsw (free vector_l2_ops)": "22023",
            "CREATE INDEX ON item USING hnsw (wide vector_l2_ops)": "54000",
            nearest("[1]"): "22000",
        }.items():
            self.assertEqual(outcome(self.session, sql), code, sql)

    def test_transactions(self) -> None:
        session, old, sql = self.session, self.connect(), nearest(self.target, count=3)
        session.execute("CREATE INDEX CONCURRENTLY ON item USING hnsw (v vector_l2_ops)")
        link(session, sql)
        old.execute("BEGIN ISOLATION LEVEL REPEATABLE READ")
        (first,), (second,), (third,) = before = outcome(old, sql)
        change = f"""INSERT INTO item VALUES (-1, '{self.target}'); DELETE FROM item WHERE id = {first};
            UPDATE item SET v = v + array_fill(9, '{{{DIMENSIONS}}}')::vector WHERE id = {second}"""
        session.execute(f"BEGIN; {change}")
        self.assertEqual(outcome(session, sql)[:2], [(-1,), (third,)])
        self.assertEqual(outcome(self.connect(), sql), before)
        session.execute("ROLLBACK")
        self.assertEqual(outcome(session, sql), before)
        session.execute(change)
        link(session, sql)
        self.assertEqual(outcome(session, sql)[:2], [(-1,), (third,)])
        self.assertEqual(outcome(old, sql), before)
        old.execute("COMMIT")
        session.execute("UPDATE item SET id = -2 WHERE id = -1; DELETE FROM item WHERE id % 10 > 0")
        self.assertEqual(outcome(old, sql), exact(old, sql))
        session.execute(f"BEGIN; TRUNCATE item; INSERT INTO item VALUES (7, '{self.target}')")
        self.assertEqual(outcome(session, sql), [(7,)])

    def test_serializable_searches_conflict_with_new_neighbors(self) -> None:
        sessions, sql = [self.session, self.connect()], nearest(self.target, count=1)
        self.session.execute("CREATE INDEX ON item USING hnsw (v vector_l2_ops)")
        for number, session in enumerate(sessions):
            session.execute(f"BEGIN ISOLATION LEVEL SERIALIZABLE; {sql}; INSERT INTO item VALUES ({-1 - number}, '{self.target}')")
        self.assertEqual([outcome(session, "COMMIT") for session in sessions], ["COMMIT", "40001"])

    def test_a_limit_is_filled_and_other_queries_are_exact(self) -> None:
        session = self.session
        session.execute("INSERT INTO item VALUES (-1, NULL); CREATE INDEX ON item USING hnsw (v vector_l2_ops) WITH (m = 2)")
        link(session, nearest(self.target))
        rare = nearest(self.target, "id % 500 = 0 OR id + 1 = 0")
        self.assertEqual(outcome(session, rare), exact(session, rare))
        self.assertEqual(len(outcome(session, nearest(self.target, "id % 20 = 0", count=60))), 60)
        distance = f"v <-> '{self.target}'"
        for sql in [f"SELECT id FROM item ORDER BY {distance}", f"SELECT min({distance}) FROM item"]:
            self.assertNotIn("Order By", plan(session, sql))
        joined = f"SELECT {distance} FROM item JOIN generate_series(0, {ROWS}, 2) id USING (id) ORDER BY 1 LIMIT 70"
        distances = outcome(session, joined)
        self.assertEqual((len(distances), distances), (70, sorted(distances)))
        nested = f"SELECT count(*) FROM ({nearest(self.target)}) near"
        self.assertIn("Order By", plan(session, nested))
        self.assertEqual(outcome(session, nested), [(10,)])
        similar = "SELECT id FROM item ORDER BY v <-> (SELECT v FROM item WHERE id = 5) LIMIT 1"
        self.assertIn("Order By", plan(session, similar))
        session.execute("SET hnsw.ef_search = 1000")
        self.assertEqual(outcome(session, similar), [(5,)])


class OwnServers(unittest.TestCase):
    def test_a_graph_beyond_the_memory_limit_is_not_loaded(self) -> None:
        with SqlServer("--sql-memory-mb", "16") as server, server.connect() as session:
            warnings: list[str] = []
            session.add_notice_handler(lambda notice: warnings.append(str(notice.message_primary)))
            session.execute("CREATE EXTENSION vector; CREATE TABLE item (id int, v vector(2000)); CREATE INDEX ON item USING ivfflat (v)")
            for first in range(0, 600, 100):
                session.execute(f"INSERT INTO item SELECT n, array_fill(n, '{{2000}}') FROM generate_series({first}, {first + 99}) n")
            self.assertEqual(outcome(session, nearest(str([7] * 2000), count=1)), [(7,)])
            self.assertIn("needs 5 MiB", warnings[0])

    def test_stored_indexes_open(self) -> None:
        server = SqlServer()
        subprocess.run(["tar", "-C", server.engine.folder.name, "-xf", FIXTURE / "v5.tar.xz"], check=True)
        with server, server.connect(dbname="vectors") as session:
            sql = nearest("[40.2,0]", count=2)
            session.execute("DELETE FROM item WHERE id = 40")
            self.assertEqual(outcome(session, sql), [(41,), (39,)])
            self.assertIn("Graph Vectors: 99", plan(session, sql))


if __name__ == "__main__":
    run_classes()
