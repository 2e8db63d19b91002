CREATE EXTENSION pg_stat_statements;

CREATE TABLE customers (id serial PRIMARY KEY, name text NOT NULL, email text NOT NULL UNIQUE, profile jsonb NOT NULL DEFAULT '{}');
CREATE TABLE orders (
    id serial PRIMARY KEY,
    customer_id int NOT NULL REFERENCES customers,
    status text NOT NULL DEFAULT 'new',
    total numeric(10, 2) NOT NULL CHECK (total >= 0),
    placed timestamptz NOT NULL DEFAULT now()
);
CREATE INDEX ON orders (placed);
CREATE VIEW revenue AS SELECT name, count(*) AS orders, sum(total) AS total FROM orders JOIN customers ON customers.id = customer_id GROUP BY name;

INSERT INTO customers (name, email, profile)
SELECT 'Customer ' || n, 'customer' || n || '@example.com', jsonb_build_object('newsletter', n % 2 = 0) FROM generate_series(1, 50) n;
INSERT INTO orders (customer_id, status, total, placed)
SELECT 1 + n % 50, (ARRAY['new', 'paid', 'shipped'])[1 + n % 3], 5 + n * 37 % 300, now() - n * interval '1 hour' FROM generate_series(1, 1200) n;
COMMIT;

-- These give the statement statistics and the index advice something to show.
SELECT * FROM revenue ORDER BY total DESC LIMIT 5;
SELECT id, total FROM orders WHERE customer_id = 7;
