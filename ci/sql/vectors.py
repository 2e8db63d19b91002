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
    "(vector_dims('[3,4]'), vector_norm('[3,4]'), binary_quantize('[1,0,-1]'), B'110' <~> B'011')": "(2,5,100,2)",
    "(SELECT (avg(v), sum(v))::text FROM unnest('{\"[1,2]\",\"[2,6]\",NULL}'::vector[]) v)": '("[1.5,4]","[3,8]")',
    "(SELECT array_agg(v ORDER BY v) FROM unnest('{[1],[-2],\"[-1,0]\",[-1]}'::vector[]) v)": '{[-2],[-1],"[-1,0]",[1]}',
}
ERRORS = {
    "'[]'::vector": "22000",
    "'[NaN]'::vector": "22000",
    "'[1e39]'::vector": "22003",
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
            binary = struct.pack(">hh2f", 2, 0, 1.5, -2)
            echoed = session.pgconn.exec_params(b"SELECT $1::vector(2)", [binary], None, [Format.BINARY], Format.BINARY)
            self.assertEqual(echoed.get_value(0, 0), binary)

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


if __name__ == "__main__":
    run_classes()
