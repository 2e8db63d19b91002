"""The statements whose cost must not depend on the amount of data or on the size of the schema, and the databases that they run on."""

from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from .sql import Connection

TABLES = """
CREATE TABLE users (
    id int PRIMARY KEY, email varchar(80) UNIQUE, name text, code varchar(10), referrer int REFERENCES users ON DELETE SET NULL, tags text[]
);
CREATE INDEX ON users (lower(name)); CREATE UNIQUE INDEX users_code ON users (code); CREATE INDEX ON users (referrer);
CREATE INDEX ON users USING gin (tags);
CREATE TABLE orders (
    id int PRIMARY KEY, user_id int NOT NULL REFERENCES users ON DELETE CASCADE, status int DEFAULT 0 CHECK (status IS NOT NULL),
    created timestamp, shipped int, total int, note varchar(100)
);
CREATE INDEX ON orders (user_id); CREATE INDEX orders_created ON orders (created, id); CREATE INDEX ON orders (shipped);
CREATE TABLE items (
    order_id int REFERENCES orders ON DELETE CASCADE ON UPDATE CASCADE, line int, price numeric(8, 2), PRIMARY KEY (order_id, line)
);
CREATE TABLE jobs (id int PRIMARY KEY, priority int, done boolean, due timestamp, day date DEFAULT '2020-01-01');
CREATE INDEX ON jobs (id) WHERE NOT done; CREATE INDEX ON jobs (priority DESC, id); CREATE INDEX ON jobs (day);
CREATE TABLE coupons (email varchar(80) REFERENCES users (email)); CREATE INDEX ON coupons (email);
CREATE VIEW order_details AS SELECT o.id, o.total, u.name FROM orders o JOIN users u ON u.id = o.user_id;
CREATE VIEW user_totals AS SELECT user_id, sum(total) FROM orders GROUP BY user_id;
"""
# Every user has five orders, whatever the size.
ROWS = """
INSERT INTO users SELECT g, 'u' || g || '@example.com', 'User ' || g, g, CASE WHEN g <= 64 THEN nullif(g / 2, 0) END, ARRAY['t' || g]
    FROM generate_series({first} / 5 + 1, {last} / 5) g;
INSERT INTO coupons SELECT email FROM users WHERE id > greatest({first} / 5, 200);
INSERT INTO orders SELECT g, (g + 4) / 5, g % 3, timestamp '2020-01-01' + g * interval '1 minute', CASE WHEN g > 5 THEN g END, g % 97,
    lpad(g::text, 100) FROM generate_series({first}, {last}) g;
INSERT INTO items SELECT g, 1, 9.99 FROM generate_series({first}, {last}) g;
INSERT INTO jobs SELECT g, g % 5, g < {last} - 500, '2020-01-01' FROM generate_series({first}, {last}) g;
"""
SHARED_OBJECTS = """
CREATE TABLE t0 (id int PRIMARY KEY); CREATE TABLE lone (id serial PRIMARY KEY);
CREATE FUNCTION touch() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NEW; END';
"""
OBJECTS = """
CREATE SCHEMA s{n}; CREATE TYPE e{n} AS ENUM ('a', 'b'); CREATE FUNCTION f{n}() RETURNS int LANGUAGE sql AS 'SELECT 1';
CREATE TABLE t{n} (id serial PRIMARY KEY, name text UNIQUE, kind e{n} DEFAULT 'a', amount int,
    parent int REFERENCES t{previous} DEFERRABLE);
CREATE VIEW v{n} AS SELECT id, name FROM t{n}; CREATE TRIGGER touch BEFORE UPDATE ON t{n} FOR EACH ROW EXECUTE FUNCTION touch();
"""


@dataclass
class Dimension:
    """Something that grows. `extend` gives the statements that add the units from its first argument to its second."""

    name: str
    setup: str
    extend: Callable[[int, int], list[str]]
    rolls_back: bool

    def shapes(self) -> dict[str, list[str]]:
        lines = (Path(__file__).resolve().parents[1] / f"sql/growth/{self.name}.sql").read_text().splitlines()
        return {name: sql.split("; ") for name, sql in (line.split(": ", 1) for line in lines if not line.startswith("--"))}

    def grow(self, connection: Connection, old_size: int, size: int) -> None:
        for sql in [*([] if old_size else [self.setup]), *self.extend(old_size + 1, size), "VACUUM ANALYZE"]:
            connection.execute(sql)

    def run(self, connection: Connection, statements: list[str]) -> None:
        for sql in ["BEGIN", *statements, "ROLLBACK"] if self.rolls_back else statements:
            connection.execute(sql, prepare=False)


DATA = Dimension("data", TABLES, lambda first, last: [ROWS.format(first=first, last=last)], rolls_back=True)
SCHEMA = Dimension(
    "schema", SHARED_OBJECTS, lambda first, last: [OBJECTS.format(n=n, previous=n - 1) for n in range(first, last + 1)], rolls_back=False
)
