"""The `vector` extension. PostgreSQL's own packages lack it, so the expected distances are computed here."""

import math
import random
import struct
import unittest

from psycopg.pq import Format

from judge.sql import SqlServer, outcome
from judge.suite import run_classes

DISTANCES = {
    "<->": math.dist,
    "<+>": lambda a, b: sum(abs(x - y) for x, y in zip(a, b, strict=True)),
    "<#>": lambda a, b: -sum(x * y for x, y in zip(a, b, strict=True)),
    "<=>": lambda a, b: 1 - sum(x * y for x, y in zip(a, b, strict=True)) / math.hypot(*a) / math.hypot(*b),
}
EXPRESSIONS = {
    "' [1, -2.5e0 ,3] '::vector": "[1,-2.5,3]",
    "'[1,2]'::vector + '[3,4]' - '[1,1]'::vector * '[2,0.5]'": "[2,5.5]",
    "subvector('[1,2]'::vector || '[3]', 2, 5)": "[2,3]",
    "l2_normalize(ARRAY[3, 4]::vector)::real[]": "{0.6,0.8}",
    "(vector_dims('[3,4]'::vector), vector_norm('[3,4]'), binary_quantize('[1,0,-1]'::vector), B'110' <~> B'011')": "(2,5,100,2)",
    "'[0.1,2049]'::halfvec": "[0.099975586,2048]",
    "('[2048,3]'::halfvec + '[1,1]')::vector": "[2048,4]",
    "(l2_norm(ARRAY[3, 4]::halfvec), '[0.1]'::vector::halfvec(1), '[1,2]'::halfvec <-> '[4,6]'::vector)": "(5,[0.099975586],5)",
    "(SELECT (avg(v), sum(v))::text FROM unnest('{\"[1,2]\",\"[2,6]\",NULL}'::vector[]) v)": '("[1.5,4]","[3,8]")',
    "(SELECT array_agg(v ORDER BY v) FROM unnest('{[1],[-2],\"[-1,0]\",[-1]}'::vector[]) v)": '{[-2],[-1],"[-1,0]",[1]}',
}
ERRORS = {
    "'[]'::vector": "22000",
    "'[NaN]'::vector": "22000",
    "'[1e39]'::vector": "22003",
    "'[65520]'::halfvec": "22003",
    "'[65504]'::halfvec * '[2]'": "22003",
    "'[1,2]'::halfvec(3)": "22000",
    "'[1,]'::vector": "22P02",
    "'[1,2]'::vector(3)": "22000",
    "'[1]'::vector(16001)": "22023",
    "'[1]'::vector <-> '[1,2]'": "22000",
    "'[3e38]'::vector + '[3e38]'": "22003",
    "ARRAY[1, NULL]::vector": "22004",
    "array_fill(1, '{16001}')::vector": "54000",
}


class Vectors(unittest.TestCase):
    def test_vectors(self) -> None:
        with SqlServer() as server, server.connect() as session:
            self.assertEqual(outcome(session, "SELECT '[1]'::vector"), "42704")
            session.execute("CREATE EXTENSION vector")
            for expression, text in EXPRESSIONS.items():
                self.assertEqual(outcome(session, f"SELECT ({expression})::text"), [(text,)], expression)
            for expression, code in ERRORS.items():
                self.assertEqual(outcome(session, f"SELECT {expression}"), code, expression)
            session.execute("CREATE TABLE half (h halfvec(2), hs halfvec[]); CREATE INDEX ON half USING hnsw (h halfvec_l2_ops)")
            self.assertIn("h public.halfvec(2),\n    hs public.halfvec[]", server.tool("pg_dump"))
            for name, layout in [(b"vector", ">hh2f"), (b"halfvec", ">hh2e")]:
                binary = struct.pack(layout, 2, 0, 1.5, -2)
                echo = b"SELECT $1::%b(2), $1::%b::text" % (name, name)
                echoed = session.pgconn.exec_params(echo, [binary], None, [Format.BINARY], Format.BINARY)
                self.assertEqual([echoed.get_value(0, 0), echoed.get_value(0, 1)], [binary, b"[1.5,-2]"])

            rng = random.Random(1)
            target, *rows = [[rng.uniform(-1, 1) for _ in range(8)] for _ in range(100)]
            session.execute("CREATE TABLE item (id int PRIMARY KEY, v vector(8) DEFAULT '[0,0,0,0,0,0,0,1]'::vector(8))")
            session.execute("CREATE INDEX ON item USING hnsw (v vector_cosine_ops) WITH (m = 16); CREATE INDEX ON item USING ivfflat (v)")
            session.cursor().executemany("INSERT INTO item VALUES (%s, %s)", list(enumerate(rows)))
            self.assertEqual(outcome(session, "INSERT INTO item VALUES (-1, '[1]')"), "22000")
            server.tool("createdb", "restored")
            server.tool("psql", "-v", "ON_ERROR_STOP=1", "restored", stdin=server.tool("pg_dump"))
            with server.connect(dbname="restored") as restored:
                self.assertEqual(outcome(restored, "INSERT INTO item VALUES (-1, '[1]')"), "22000")
                for symbol, distance in DISTANCES.items():
                    nearest = sorted((distance(row, target), number) for number, row in enumerate(rows))[:5]
                    found = outcome(restored, f"SELECT v {symbol} '{target}', id FROM item ORDER BY 1 LIMIT 5")
                    for (actual, number), (expected, expected_number) in zip(found, nearest, strict=True):
                        self.assertEqual(number, expected_number, symbol)
                        self.assertAlmostEqual(actual, expected, 5, symbol)

    def test_an_index_of_half_precision_has_more_dimensions(self) -> None:
        with SqlServer() as server, server.connect() as session:
            session.execute("""CREATE EXTENSION vector; CREATE TABLE wide (id int PRIMARY KEY, v vector(3072));
                INSERT INTO wide SELECT n, array_fill(n, '{3072}') FROM generate_series(1, 9) n; SET enable_seqscan = off""")
            self.assertEqual(outcome(session, "CREATE INDEX ON wide USING hnsw (v vector_l2_ops)"), "54000")
            self.assertEqual(outcome(session, "CREATE INDEX ON wide USING hnsw (v halfvec_l2_ops)"), "42804")
            session.execute("CREATE INDEX half ON wide USING hnsw ((v::halfvec(3072)) halfvec_l2_ops)")
            search = f"SELECT id FROM wide ORDER BY v::halfvec(3072) <-> '{[4.2] * 3072}' LIMIT 2"
            self.assertIn("Index Scan using half", str(outcome(session, f"EXPLAIN {search}")))
            self.assertEqual(outcome(session, search), [(4,), (5,)])


if __name__ == "__main__":
    run_classes()
