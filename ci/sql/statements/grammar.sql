-- Less common spellings.
CREATE TABLE job (id int PRIMARY KEY, due date, cells integer ARRAY[4], twice int GENERATED ALWAYS AS (id * 2) STORED) WITHOUT OIDS;
INSERT INTO job (id, due) VALUES (1, '2024-01-01'), (2, '2024-01-03');
SELECT id FROM job ORDER BY id FOR UPDATE SKIP LOCKED LIMIT 1; SELECT id FROM job ORDER BY id FETCH FIRST 1 ROW ONLY OFFSET 1;
SELECT count(*) OVER (ORDER BY due RANGE BETWEEN '7 days'::interval PRECEDING AND CURRENT ROW) FROM job ORDER BY id;
SELECT make_interval(days := 2), make_interval(1, hours => 3); SELECT make_interval(nothing => 1); SELECT (((SELECT 2)) UNION SELECT 2);
SELECT both_ids.id FROM job JOIN job other USING (id) AS both_ids ORDER BY 1;
SELECT 1 FROM job a JOIN job b JOIN job c ON b.id = c.id ON a.id = b.id;
SELECT E'\xc3\xa9', U&'d\0061t', $x$a$$b$x$, 1 AS "a""""b", 1 OPERATOR(pg_catalog.+) 2; SELECT E'\xc3';
SELECT 1 BETWEEN SYMMETRIC 2 AND 0; SELECT id FROM job ORDER BY id USING >; TABLE job;
SELECT id INTO copied FROM job; TABLE copied;
CREATE TABLE alike (note text, LIKE job INCLUDING ALL); INSERT INTO alike (id) VALUES (3) RETURNING *; INSERT INTO alike (id) VALUES (3);
SET TIME ZONE INTERVAL '+05:30' HOUR TO MINUTE; SELECT '2024-01-01 00:00+00'::timestamptz; RESET TIME ZONE;
-- Results that are easy to get wrong without an error.
SELECT interval(0) '1.6 seconds', interval '1.6' second(0), interval '1' year, '1 day 02:03:04'::interval hour, interval '1:2' minute to second;
SELECT DISTINCT ON (id) id, generate_series(1, 3) FROM job; SELECT row_to_json(s) FROM job s (p, q) WHERE p = 2;
SELECT '\101'::"char";
-- A definition follows the objects that it names.
CREATE SEQUENCE counter; CREATE TABLE numbered (n int DEFAULT nextval('counter') CHECK (n > 0)); ALTER SEQUENCE counter RENAME TO tally;
ALTER TABLE numbered RENAME n TO m; INSERT INTO numbered DEFAULT VALUES RETURNING m; DROP SEQUENCE tally;
SELECT pg_get_expr(adbin, adrelid) FROM pg_attrdef WHERE adrelid = 'numbered'::regclass;
SELECT pg_get_constraintdef(oid) FROM pg_constraint WHERE conrelid = 'numbered'::regclass;
DROP SEQUENCE tally CASCADE; INSERT INTO numbered DEFAULT VALUES RETURNING m;
