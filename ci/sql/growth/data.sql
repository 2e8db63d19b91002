-- Each line is a shape: its name, and statements that run in a transaction that is rolled back.
control count: SELECT count(*) FROM orders WHERE note LIKE '%7'
control rewrite: ALTER TABLE users ADD token float8 DEFAULT random()
-- One table
primary key: SELECT * FROM orders WHERE id = 77
unique key: SELECT * FROM users WHERE email = 'u7@example.com'
expression index: SELECT * FROM users WHERE lower(name) = 'user 7'
foreign key column: SELECT * FROM orders WHERE user_id = 7
count by index: SELECT count(*) FROM orders WHERE user_id = 7
in list: SELECT * FROM orders WHERE id IN (3, 500, 77)
any array: SELECT * FROM orders WHERE user_id = ANY ('{3,5}')
between: SELECT * FROM orders WHERE created BETWEEN '2020-01-01 01:00' AND '2020-01-01 01:30'
timestamp with a zoned bound: SELECT * FROM orders WHERE created < timestamptz '2020-01-01 00:30+00'
date with a timestamp bound: SELECT * FROM jobs WHERE day > now() - interval '7 days'
prefix: SELECT * FROM users WHERE email LIKE 'u77@%'
or on one column: SELECT * FROM orders WHERE user_id = 3 OR user_id = 9
or on two columns: SELECT * FROM orders WHERE id = 3 OR user_id = 9
or of ranges: SELECT * FROM orders WHERE id < 5 OR id BETWEEN 100 AND 105
is null: SELECT * FROM orders WHERE shipped IS NULL
equal or null: SELECT * FROM orders WHERE shipped = 77 OR shipped IS NULL
row in list: SELECT * FROM items WHERE (order_id, line) IN ((3, 1), (9, 1))
first page: SELECT * FROM orders ORDER BY id LIMIT 20
last page: SELECT * FROM orders ORDER BY id DESC LIMIT 20 OFFSET 40
page by index: SELECT * FROM orders ORDER BY created DESC, id DESC LIMIT 20
page with filter: SELECT * FROM orders WHERE status = 1 ORDER BY id DESC LIMIT 20
page of one parent: SELECT * FROM orders WHERE user_id = 7 ORDER BY created DESC LIMIT 5
page with a tie breaker: SELECT * FROM orders ORDER BY user_id, total LIMIT 20
page in mixed order: SELECT * FROM jobs ORDER BY priority DESC, id LIMIT 5
keyset: SELECT * FROM orders WHERE id > 500 ORDER BY id LIMIT 20
keyset by row: SELECT * FROM orders WHERE (created, id) > ('2020-01-01 05:00', 300) ORDER BY created, id LIMIT 20
keyset by row backward: SELECT * FROM orders WHERE (created, id) < ('2020-01-01 05:00', 300) ORDER BY created DESC, id DESC LIMIT 20
inlined condition: CREATE FUNCTION same(int, int) RETURNS bool RETURN $1 = $2; SELECT * FROM orders WHERE same(user_id, 7)
inlined query: CREATE FUNCTION listed() RETURNS SETOF orders STABLE LANGUAGE sql AS 'TABLE orders'; SELECT * FROM listed() WHERE id = 77
inlined join: CREATE FUNCTION listed() RETURNS SETOF orders STABLE LANGUAGE sql AS 'TABLE orders'; SELECT * FROM users u LEFT JOIN listed() o ON o.user_id = u.id WHERE u.id = 7
any row: SELECT 1 FROM orders LIMIT 1
min: SELECT min(created) FROM orders
max of one parent: SELECT max(line) FROM items WHERE order_id = 7
min and max: SELECT min(id), max(id) FROM orders
next number: SELECT coalesce(max(id), 0) + 1 FROM orders
distinct page: SELECT DISTINCT user_id FROM orders ORDER BY user_id LIMIT 5
grouped page: SELECT user_id, count(*) FROM orders GROUP BY user_id ORDER BY user_id LIMIT 5
group of few: SELECT user_id, sum(total) FROM orders WHERE user_id IN (3, 4) GROUP BY user_id
window of one parent: SELECT id, rank() OVER (ORDER BY total) FROM orders WHERE user_id = 7
count of a page: SELECT count(*) FROM (SELECT 1 FROM orders LIMIT 20) page
array contains: SELECT id FROM users WHERE tags @> '{t7}'
-- Joins and subqueries
join to parent: SELECT * FROM orders o JOIN users u ON u.id = o.user_id WHERE o.id = 77
join to children: SELECT * FROM users u JOIN orders o ON o.user_id = u.id WHERE u.email = 'u7@example.com'
join of three: SELECT * FROM users u JOIN orders o ON o.user_id = u.id JOIN items i ON i.order_id = o.id WHERE u.id = 7
left join to children: SELECT u.id, count(o.id) FROM users u LEFT JOIN orders o ON o.user_id = u.id WHERE u.id IN (3, 4) GROUP BY u.id
join page: SELECT * FROM orders o JOIN users u ON u.id = o.user_id ORDER BY o.id DESC LIMIT 20
left join page: SELECT * FROM orders o LEFT JOIN users u ON u.id = o.user_id ORDER BY o.created DESC LIMIT 20
join page of three: SELECT * FROM items i JOIN orders o ON o.id = i.order_id JOIN users u ON u.id = o.user_id ORDER BY i.order_id LIMIT 20
join page by parent: SELECT * FROM users u JOIN orders o ON o.user_id = u.id ORDER BY u.id LIMIT 20
join keyset: SELECT * FROM orders o JOIN users u ON u.id = o.user_id WHERE o.id > 500 ORDER BY o.id LIMIT 20
join without order: SELECT * FROM orders o JOIN items i ON i.order_id = o.id LIMIT 5
join to a page: SELECT * FROM (SELECT * FROM users ORDER BY id LIMIT 5) u LEFT JOIN orders o ON o.user_id = u.id
join to values: SELECT * FROM (VALUES (3), (9)) v (id) JOIN orders USING (id)
join to unnest: SELECT * FROM unnest('{3,9}'::int[]) v (id) JOIN orders USING (id)
lateral: SELECT * FROM users u, LATERAL (SELECT * FROM orders WHERE user_id = u.id ORDER BY created DESC LIMIT 2) o WHERE u.id < 5
exists: SELECT EXISTS (SELECT 1 FROM orders WHERE status = 1)
correlated exists: SELECT * FROM users u WHERE id = 7 AND EXISTS (SELECT 1 FROM orders WHERE user_id = u.id)
exists page: SELECT * FROM orders o WHERE EXISTS (SELECT 1 FROM items WHERE order_id = o.id) ORDER BY id LIMIT 10
not exists: SELECT * FROM orders o WHERE user_id = 7 AND NOT EXISTS (SELECT 1 FROM items WHERE order_id = o.id)
in subquery: SELECT * FROM items WHERE order_id IN (SELECT id FROM orders WHERE user_id = 7)
scalar subquery: SELECT * FROM orders WHERE id = (SELECT max(id) FROM orders)
subquery per row: SELECT id, (SELECT count(*) FROM orders WHERE user_id = u.id) FROM users u ORDER BY id LIMIT 10
with query: WITH own AS (SELECT * FROM orders WHERE user_id = 7) SELECT * FROM own JOIN items ON order_id = own.id
recursive query: WITH RECURSIVE up AS (SELECT * FROM users WHERE id = 64 UNION ALL SELECT u.* FROM users u JOIN up ON u.id = up.referrer) SELECT id FROM up
union: SELECT id FROM orders WHERE user_id = 7 UNION SELECT order_id FROM items WHERE order_id = 9
union page: SELECT id FROM orders UNION ALL SELECT id FROM jobs ORDER BY id LIMIT 10
view by key: SELECT * FROM order_details WHERE id = 77
view page: SELECT * FROM order_details ORDER BY id DESC LIMIT 20
grouped view by key: SELECT * FROM user_totals WHERE user_id = 7
-- Writes
insert: INSERT INTO orders (id, user_id) VALUES (0, 7) RETURNING *
insert from a query: INSERT INTO items SELECT id, 2 FROM orders WHERE user_id = 7
upsert: INSERT INTO users (id, email) VALUES (0, 'u7@example.com') ON CONFLICT (email) DO UPDATE SET name = 'x'
insert if absent: INSERT INTO jobs (id) SELECT 7 WHERE NOT EXISTS (SELECT 1 FROM jobs WHERE id = 7)
merge: MERGE INTO jobs USING (VALUES (7), (0)) v (id) ON jobs.id = v.id WHEN MATCHED THEN UPDATE SET done = true WHEN NOT MATCHED THEN INSERT (id) VALUES (v.id)
update by index: UPDATE orders SET total = 0 WHERE user_id = 7
update from a join: UPDATE orders o SET total = 0 FROM users u WHERE u.id = o.user_id AND u.email = 'u7@example.com'
update from values: UPDATE orders o SET total = v.total FROM (VALUES (3, 1), (9, 2)) v (id, total) WHERE o.id = v.id
delete using a join: DELETE FROM items i USING orders o WHERE o.id = i.order_id AND o.user_id = 7
delete a batch: DELETE FROM jobs WHERE id IN (SELECT id FROM jobs ORDER BY id LIMIT 10)
delete cascade: DELETE FROM users WHERE id = 150
update cascade: UPDATE orders SET id = 0 WHERE id = 77
lock a row: SELECT * FROM orders o JOIN users u ON u.id = o.user_id WHERE o.id = 77 FOR UPDATE OF o
queue peek: SELECT * FROM jobs WHERE NOT done ORDER BY id LIMIT 1 FOR UPDATE SKIP LOCKED
queue pop: UPDATE jobs SET done = true WHERE id = (SELECT id FROM jobs WHERE NOT done ORDER BY id LIMIT 1 FOR UPDATE SKIP LOCKED) RETURNING *
queue pop of a batch: WITH next AS (SELECT id FROM jobs WHERE NOT done ORDER BY id LIMIT 5 FOR UPDATE SKIP LOCKED) DELETE FROM jobs USING next WHERE jobs.id = next.id
cursor: DECLARE c CURSOR FOR SELECT * FROM orders ORDER BY id; FETCH 10 FROM c
-- Changes of a large table
add column: ALTER TABLE orders ADD extra int
add column with a default: ALTER TABLE orders ADD active boolean NOT NULL DEFAULT true; SELECT * FROM orders WHERE id = 7
add column with a stable default: ALTER TABLE orders ADD seen timestamptz DEFAULT now()
add column with a foreign key: ALTER TABLE orders ADD seller int REFERENCES users
drop column: ALTER TABLE orders DROP shipped
rename column: ALTER TABLE orders RENAME note TO remark
set default: ALTER TABLE orders ALTER status SET DEFAULT 1
widen varchar: ALTER TABLE users ALTER email TYPE varchar(200)
widen varchar with a cast: ALTER TABLE orders ALTER note TYPE varchar(200) USING note::varchar(200)
varchar to text: ALTER TABLE users ALTER email TYPE text
widen a foreign key: ALTER TABLE coupons ALTER email TYPE varchar(200)
raise precision: ALTER TABLE items ALTER price TYPE numeric(12, 2)
timestamp to timestamptz: ALTER TABLE jobs ALTER due TYPE timestamptz
not null by a check: ALTER TABLE orders ALTER status SET NOT NULL
not null again: ALTER TABLE orders ALTER user_id SET NOT NULL
drop not null: ALTER TABLE orders ALTER user_id DROP NOT NULL
check not valid: ALTER TABLE orders ADD CHECK (total >= 0) NOT VALID
foreign key not valid: ALTER TABLE jobs ADD FOREIGN KEY (id) REFERENCES orders NOT VALID
unique using an index: ALTER TABLE users ADD UNIQUE USING INDEX users_code
drop index: DROP INDEX orders_created
truncate: TRUNCATE items
drop table: DROP TABLE items
