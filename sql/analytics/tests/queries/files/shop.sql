-- Tables that are large enough for the choice of a plan to matter.
-- Feedback and the cache would make a plan depend on the queries before it.
SET enable_cardinality_feedback = off;
SET enable_columnar_cache = off;

CREATE TABLE region (id int PRIMARY KEY, name text);
INSERT INTO region SELECT n, 'region ' || n FROM generate_series(1, 5) AS n;

CREATE TABLE customer (id int PRIMARY KEY, region_id int, email text UNIQUE, score int);
INSERT INTO customer
  SELECT n, n % 5 + 1, 'c' || n || '@example.org', nullif(n % 10, 0)
  FROM generate_series(1, 200) AS n;

CREATE TABLE product (id int PRIMARY KEY, name text, price numeric(6, 2));
INSERT INTO product SELECT n, 'Product ' || n, n * 1.25 FROM generate_series(1, 50) AS n;

-- The last 20 customers have no purchases, and one purchase in 100 is open.
CREATE TABLE purchase (
  id int PRIMARY KEY, customer_id int, product_id int, day date, quantity int, status text);
INSERT INTO purchase
  SELECT n, n * 7 % 180 + 1, n % 50 + 1, date '2024-01-01' + n / 10, n % 7 + 1,
    CASE WHEN n % 100 = 0 THEN 'open' ELSE 'paid' END
  FROM generate_series(1, 2000) AS n;
CREATE INDEX purchase_customer_day ON purchase (customer_id, day);
CREATE INDEX purchase_day ON purchase (day);
