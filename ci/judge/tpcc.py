"""A TPC-C-style workload, driven by pgbench: the nine tables, the five transactions in their standard mix, and consistency conditions.

It is not comparable with published results. There is no think time, addresses are one column, and each order draws its items uniformly in
ascending order, which avoids deadlocks.
"""

import re
import tempfile
from dataclasses import dataclass
from pathlib import Path

from .sql import Endpoint, partitioned

SCHEMA = """
CREATE TABLE warehouse (w int PRIMARY KEY, address text, tax numeric(4,4), ytd numeric(14,2));
CREATE TABLE district (w int, d int, address text, tax numeric(4,4), ytd numeric(14,2), next_order int, PRIMARY KEY (w, d));
CREATE TABLE customer (w int, d int, c int, first text, last text, address text, bad_credit bool, discount numeric(4,4),
    balance numeric(12,2), ytd numeric(12,2), payments int, deliveries int, data varchar(500), PRIMARY KEY (w, d, c));
CREATE INDEX ON customer (w, d, last, first);
CREATE TABLE history (w int, d int, customer_w int, c int, paid timestamp, amount numeric(6,2), data text);
CREATE TABLE orders (w int, d int, o int, c int, entered timestamp, carrier int, lines int, PRIMARY KEY (w, d, o));
CREATE INDEX ON orders (w, d, c, o);
CREATE TABLE new_order (w int, d int, o int, PRIMARY KEY (w, d, o));
CREATE TABLE order_line (w int, d int, o int, n int, i int, supplier int, delivered timestamp, quantity int, amount numeric(6,2),
    info char(24), PRIMARY KEY (w, d, o, n));
CREATE TABLE item (i int PRIMARY KEY, name text, price numeric(5,2), data text);
CREATE TABLE stock (w int, i int, quantity int, ytd int, orders int, info text, data text, PRIMARY KEY (w, i));
INSERT INTO item SELECT i, 'item ' || i, 1 + i % 9900 / 100.0, repeat('i', 38) FROM generate_series(1, {items}) i;
INSERT INTO warehouse SELECT w, repeat('w', 60), 0.1, 100 * {customers} FROM generate_series(1, {warehouses}) w;
INSERT INTO stock SELECT w, i, 10 + i % 91, 0, 0, repeat('s', 240), data FROM warehouse, item;
INSERT INTO district SELECT w, d, address, 0.1, 10 * {customers}, {customers} + 1 FROM warehouse, generate_series(1, 10) d;
INSERT INTO customer SELECT w, d, c, 'first ' || c, (c % ({customers} / 3))::text, address, c % 10 = 0, 0.2, -10, 10, 1, 0, repeat('c', 400)
    FROM district, generate_series(1, {customers}) c;
INSERT INTO history SELECT w, d, w, c, now(), 10, 'initial payment' FROM customer;
INSERT INTO orders SELECT w, d, c, c, now(), CASE WHEN c <= {customers} * 7 / 10 THEN 1 END, 5 + c % 11 FROM customer;
INSERT INTO new_order SELECT w, d, o FROM orders WHERE carrier IS NULL;
INSERT INTO order_line SELECT w, d, o, n, 1 + (o * 31 + n * 977) % {items}, w, CASE WHEN carrier = 1 THEN entered END, 5,
    CASE WHEN carrier = 1 THEN 0 ELSE n END, '' FROM orders, generate_series(1, 15) n WHERE n <= lines;
ANALYZE
"""
START = r"""
\set w 1 + :client_id % :warehouses
\set d random(1, 10)
\set c 1 + (random(0, 1023) | random(1, :customers)) % :customers
\set cw :w
BEGIN;
"""
BY_NAME = r"""
\if random(1, 100) <= 60
\set last :c % (:customers / 3)
SELECT count(*) / 2 AS middle FROM customer WHERE w = :cw AND d = :d AND last = CAST(:last AS text) \gset
SELECT c FROM customer WHERE w = :cw AND d = :d AND last = CAST(:last AS text) ORDER BY first LIMIT 1 OFFSET :middle \gset
\endif
"""
ORDER_LINE = r"""
\set n :n + 1
\if :n <= :lines
\set i :i + random(1, :items / :lines)
\set quantity random(1, 10)
\set supplier CASE WHEN random(1, 100) = 1 THEN random(1, :warehouses) ELSE :w END
SELECT price * :quantity AS amount, name, data FROM item WHERE i = :i \gset
UPDATE stock SET quantity = quantity - :quantity + CASE WHEN quantity - :quantity < 10 THEN 91 ELSE 0 END, ytd = ytd + :quantity,
    orders = orders + 1 WHERE w = :supplier AND i = :i RETURNING substr(info, 24 * :d - 23, 24) AS info \gset
INSERT INTO order_line VALUES (:w, :d, :o, :n, :i, :supplier, NULL, :quantity, :amount, :info);
\endif
"""
NEW_ORDER = rf"""
\set lines random(5, 15)
\set n 0
\set i 0
SELECT discount, last, bad_credit, tax FROM customer, warehouse WHERE warehouse.w = :w AND customer.w = :w AND d = :d AND c = :c;
UPDATE district SET next_order = next_order + 1 WHERE w = :w AND d = :d RETURNING next_order - 1 AS o, tax \gset
INSERT INTO orders VALUES (:w, :d, :o, :c, now(), NULL, :lines);
INSERT INTO new_order VALUES (:w, :d, :o);
{ORDER_LINE * 15}
\if random(1, 100) = 1
ROLLBACK AND CHAIN;
\endif
"""
PAYMENT = rf"""
\set amount random(1, 5000)
\set cw CASE WHEN random(1, 100) <= 15 THEN random(1, :warehouses) ELSE :w END
UPDATE warehouse SET ytd = ytd + :amount WHERE w = :w RETURNING address;
UPDATE district SET ytd = ytd + :amount WHERE w = :w AND d = :d RETURNING address;
{BY_NAME}
UPDATE customer SET balance = balance - :amount, ytd = ytd + :amount, payments = payments + 1,
    data = CASE WHEN bad_credit THEN left(balance || data, 500) ELSE data END WHERE w = :cw AND d = :d AND c = :c
    RETURNING address, balance;
INSERT INTO history VALUES (:w, :d, :cw, :c, now(), :amount, 'payment');
"""
ORDER_STATUS = rf"""{BY_NAME}
SELECT first, last, balance FROM customer WHERE w = :w AND d = :d AND c = :c;
SELECT o, entered, carrier FROM orders WHERE w = :w AND d = :d AND c = :c ORDER BY o DESC LIMIT 1 \gset
SELECT i, supplier, quantity, amount, delivered FROM order_line WHERE w = :w AND d = :d AND o = :o;
"""
DELIVER = r"""
\set o 0
SELECT o FROM new_order WHERE w = :w AND d = :d ORDER BY o LIMIT 1 FOR UPDATE \aset
\if :o > 0
DELETE FROM new_order WHERE w = :w AND d = :d AND o = :o;
UPDATE orders SET carrier = 2 WHERE w = :w AND d = :d AND o = :o RETURNING c \gset
UPDATE order_line SET delivered = now() WHERE w = :w AND d = :d AND o = :o;
SELECT sum(amount) AS amount FROM order_line WHERE w = :w AND d = :d AND o = :o \gset
UPDATE customer SET balance = balance + :amount, deliveries = deliveries + 1 WHERE w = :w AND d = :d AND c = :c;
\endif
"""
DELIVERY = "".join(rf"\set d {district}{DELIVER}" for district in range(1, 11))
STOCK_LEVEL = r"""
\set threshold random(10, 20)
SELECT next_order AS o FROM district WHERE w = :w AND d = :d \gset
SELECT count(DISTINCT s.i) FROM order_line l, stock s
    WHERE l.w = :w AND l.d = :d AND l.o < :o AND l.o >= :o - 20 AND s.w = :w AND s.i = l.i AND s.quantity < :threshold;
"""
MIX = {NEW_ORDER: 45, PAYMENT: 43, ORDER_STATUS: 4, DELIVERY: 4, STOCK_LEVEL: 4}

# The two queries of each condition must return the same rows.
CONDITIONS = [
    ("w, ytd FROM warehouse", "w, sum(ytd) FROM district GROUP BY w"),
    ("w, d, next_order - 1 FROM district", "w, d, max(o) FROM orders GROUP BY w, d"),
    ("DISTINCT w, d, next_order - 1 FROM district JOIN new_order USING (w, d)", "w, d, max(o) FROM new_order GROUP BY w, d"),
    ("w, d, count(*) FROM new_order GROUP BY w, d", "w, d, max(o) - min(o) + 1 FROM new_order GROUP BY w, d"),
    ("w, d, o, lines FROM orders", "w, d, o, count(*) FROM order_line GROUP BY w, d, o"),
    ("w, d, o FROM new_order", "w, d, o FROM orders WHERE carrier IS NULL"),
    ("w, d, o FROM new_order", "DISTINCT w, d, o FROM order_line WHERE delivered IS NULL"),
    ("w, d, ytd FROM district", "w, d, sum(amount) FROM history GROUP BY w, d"),
    ("w, d, c, ytd FROM customer", "customer_w, d, c, sum(amount) FROM history GROUP BY customer_w, d, c"),
    (
        "w, d, c, balance + ytd FROM customer WHERE deliveries > 0",
        "w, d, c, sum(amount) FROM orders JOIN order_line USING (w, d, o) WHERE carrier = 2 GROUP BY w, d, c",
    ),
]


def throughput(report: str) -> float:
    """Transactions per second in a pgbench report, which must show no failures."""
    assert "number of failed transactions: 0 " in report.split("SQL script")[0], report
    return float(re.findall(r"^tps = ([\d.]+)", report, re.MULTILINE)[0])


@dataclass
class Workload:
    warehouses: int
    customers: int = 3000
    items: int = 100_000
    partitions: int = 0

    def load(self, endpoint: Endpoint) -> None:
        with endpoint.connect(options="-c statement_timeout=0") as connection:
            for statement in SCHEMA.format_map(vars(self)).split(";"):
                connection.execute(partitioned(statement, 0 if "TABLE item" in statement else self.partitions))

    def run(self, endpoint: Endpoint, *options: str) -> float:
        """Returns new-order transactions per minute."""
        with tempfile.TemporaryDirectory() as folder:
            arguments = [f"-D{name}={value}" for name, value in vars(self).items()]
            for number, (script, weight) in enumerate(MIX.items()):
                Path(folder, str(number)).write_text(f"{START}{script}COMMIT;\n")
                arguments.append(f"-f{folder}/{number}@{weight}")
            report = endpoint.tool("pgbench", "-n", "-M", "prepared", *arguments, *options)
        return 60 * throughput(report) * float(re.findall(r"transactions \(([\d.]+)% of total", report)[0]) / 100

    def check(self, endpoint: Endpoint) -> None:
        with endpoint.connect() as connection:
            for condition in CONDITIONS:
                left, right = (set(connection.execute(f"SELECT {query}")) for query in condition)
                assert left == right, f"{condition} differ in {sorted(left ^ right)[:10]}"
