-- Scalar functions.
CREATE TABLE t (id int PRIMARY KEY, name varchar(5), n numeric(4, 1)); CREATE SEQUENCE s;
INSERT INTO t VALUES (1, 'a', 1.5), (2, 'B', NULL), (3, NULL, 2);
CREATE FUNCTION same(a int, b int) RETURNS bool LANGUAGE sql IMMUTABLE AS 'SELECT a = b';
CREATE FUNCTION twice(int8) RETURNS int8 LANGUAGE sql AS 'SELECT $1 + $1';
CREATE FUNCTION first(a anyelement, b anyelement) RETURNS anyelement LANGUAGE sql AS 'SELECT first.a';
CREATE FUNCTION or_zero(int) RETURNS int LANGUAGE sql STRICT AS 'SELECT coalesce($1, 0)';
CREATE FUNCTION left_only(int, int) RETURNS int LANGUAGE sql STRICT AS 'SELECT $1';
CREATE FUNCTION plus(a int, b int DEFAULT 10, OUT total int8) LANGUAGE sql STRICT RETURN a + b;
CREATE FUNCTION total(VARIADIC v int[]) RETURNS int LANGUAGE sql AS 'SELECT v[1] + v[2]';
CREATE FUNCTION label(t) RETURNS text LANGUAGE sql AS 'SELECT $1.id || $1.name';
CREATE FUNCTION rounded(numeric) RETURNS int LANGUAGE sql AS 'SELECT $1';
CREATE FUNCTION one() RETURNS int LANGUAGE sql AS 'SELECT 1';
CREATE FUNCTION counted(int) RETURNS int8 LANGUAGE sql AS 'SELECT count($1)';
CREATE FUNCTION above_one(int) RETURNS int LANGUAGE sql AS 'SELECT $1 WHERE $1 > 1';
CREATE FUNCTION within(int8, int8) RETURNS bool LANGUAGE sql AS 'SELECT $1 BETWEEN 1 AND $2';
SELECT * FROM t WHERE same(id, 2); SELECT same(id, NULL), first(name, 'x'), first(n, 0), label(t), rounded(n) FROM t;
SELECT twice(nextval('s')), twice(twice(twice(id))), twice((SELECT max(id) FROM t)) FROM t WHERE id = 1; SELECT currval('s');
SELECT within(nextval('s'), 2), currval('s');
SELECT or_zero(NULL), or_zero(1), left_only(1, NULL), plus(NULL), plus(1), plus(b => 2, a => 1), total(1, 2);
SELECT * FROM plus(1); SELECT * FROM one() AS x; SELECT twice(generate_series(1, 3)), first(1, generate_series(1, 2));
SELECT counted(id), above_one(id), one() FROM t; SELECT id FROM t ORDER BY one(), twice(-id);
SELECT twice(id % 2), count(*) FROM t GROUP BY twice(id % 2); SELECT twice(sum(id)), twice(count(*) OVER ()) FROM t;
SELECT (SELECT twice(t.id)), id = ANY (ARRAY[one(), 3]) FROM t;
UPDATE t SET n = twice(id) WHERE same(id, 3) RETURNING label(t); DELETE FROM t WHERE same(id, 4);
CREATE VIEW computed AS SELECT first(id, 0) AS id, name FROM t; UPDATE computed SET id = 5;
CREATE FUNCTION less(text, text) RETURNS bool LANGUAGE sql AS 'SELECT $1 < $2';
SELECT less('a' COLLATE "C", 'B'), less('a' COLLATE "en-x-icu", 'B');
CREATE OPERATOR === (leftarg = int, rightarg = int, function = same); SELECT * FROM t WHERE id === 1;
CREATE DOMAIN positive AS int CHECK (VALUE > 0); CREATE FUNCTION checked(positive) RETURNS positive LANGUAGE sql AS 'SELECT $1 - 1';
SELECT checked(2) + 0; SELECT checked(1); SELECT checked(0);

-- Recursion, and bodies that are not valid.
CREATE FUNCTION factorial_of(n int) RETURNS int LANGUAGE sql AS 'SELECT CASE WHEN n > 1 THEN n * factorial_of(n - 1) ELSE 1 END';
SELECT factorial_of(id) FROM t;
SET check_function_bodies = off; CREATE FUNCTION broken(int) RETURNS int LANGUAGE sql AS 'SELECT id'; SELECT broken(id) FROM t;
CREATE FUNCTION numbered(int) RETURNS int LANGUAGE sql AS 'SELECT $2'; SELECT numbered(1);

-- A plan follows the definition and the search path.
PREPARE p AS SELECT one(); EXECUTE p; CREATE OR REPLACE FUNCTION one() RETURNS int LANGUAGE sql AS 'SELECT 2'; EXECUTE p;
CREATE SCHEMA other; CREATE FUNCTION other.one() RETURNS int LANGUAGE sql AS 'SELECT 3';
CREATE FUNCTION outer_one() RETURNS int LANGUAGE sql AS 'SELECT one()'; CREATE VIEW ones AS SELECT outer_one(), one();
CREATE FUNCTION fixed_one() RETURNS int LANGUAGE sql SET search_path = other AS 'SELECT one()';
SELECT *, fixed_one() FROM ones; SET search_path = other, public; SELECT *, fixed_one() FROM ones; RESET search_path;
DROP FUNCTION outer_one;

-- An index on a call still arbitrates conflicts.
CREATE FUNCTION bucket(int) RETURNS int LANGUAGE sql IMMUTABLE AS 'SELECT $1 % 10'; CREATE UNIQUE INDEX ON t (bucket(id));
INSERT INTO t VALUES (11) ON CONFLICT (bucket(id)) DO UPDATE SET n = bucket(excluded.id) RETURNING *;

-- Set-returning functions.
CREATE FUNCTION rows_from(id int) RETURNS SETOF t LANGUAGE sql STABLE AS 'SELECT * FROM t WHERE id >= rows_from.id ORDER BY id DESC';
CREATE FUNCTION ids(low int) RETURNS SETOF int8 LANGUAGE sql STABLE AS 'SELECT id FROM t WHERE id >= low';
CREATE FUNCTION pairs(k int) RETURNS TABLE (a int8, b text) LANGUAGE sql STABLE AS 'WITH w AS (SELECT id FROM t LIMIT k) SELECT count(*), ''x'' FROM w';
CREATE FUNCTION named(OUT v int) RETURNS SETOF int LANGUAGE sql STABLE AS 'VALUES (1), (2)';
CREATE FUNCTION anonymous() RETURNS SETOF record LANGUAGE sql STABLE AS 'SELECT id, name FROM t';
CREATE FUNCTION whole() RETURNS SETOF t LANGUAGE sql STABLE AS 'SELECT t FROM t';
CREATE FUNCTION strict_ids(int) RETURNS SETOF int LANGUAGE sql STABLE STRICT AS 'SELECT 1';
CREATE FUNCTION repeated(int8) RETURNS SETOF int8 LANGUAGE sql STABLE AS 'SELECT $1 FROM t';
CREATE FUNCTION after(t) RETURNS SETOF t LANGUAGE sql STABLE AS 'SELECT * FROM t WHERE id > $1.id';
SELECT * FROM rows_from(2); SELECT array_agg(id) FROM rows_from(1); SELECT r, r.name FROM rows_from(1) r WHERE id = 2;
SELECT * FROM ids(2); SELECT i, i.i FROM ids(2) i; SELECT * FROM ids(2) i (x); SELECT * FROM ids(2) WITH ORDINALITY;
SELECT * FROM pairs(2); SELECT to_json(p) FROM pairs(1) p; SELECT * FROM named(); SELECT n FROM named() n;
SELECT * FROM anonymous() AS (a int, b varchar); SELECT * FROM anonymous() AS (a int); SELECT * FROM whole();
SELECT * FROM strict_ids(NULL); SELECT * FROM repeated(nextval('s')); SELECT * FROM repeated((SELECT 1));
SELECT t.id, r.id FROM t, rows_from(t.id + 1) r; SELECT t.id, a.id FROM t, after(t) a; SELECT t.id, p.* FROM t, pairs(t.id) p;
SELECT t.id, r, r IS NULL FROM t LEFT JOIN rows_from(t.id + 1) r ON true; SELECT t.id, i FROM t LEFT JOIN ids(3) i ON i = t.id;
SELECT id, (SELECT count(*) FROM ids(t.id)), EXISTS (SELECT FROM repeated(t.id) x WHERE x = 2) FROM t;
WITH t AS (SELECT 7 AS id) SELECT * FROM ids(0); SELECT * FROM ids(1) a JOIN ids(2) b ON a = b;
SELECT * FROM (SELECT * FROM pairs(1)) p FOR UPDATE;
UPDATE t SET n = r.id FROM rows_from(3) r WHERE t.id = r.id - 1 RETURNING *; INSERT INTO t SELECT i + 3 FROM ids(3) i RETURNING *;
CREATE FUNCTION locked() RETURNS SETOF t LANGUAGE sql STABLE AS 'SELECT * FROM t FOR UPDATE'; SELECT * FROM locked() WITH ORDINALITY;
CREATE FUNCTION down(n int) RETURNS SETOF int LANGUAGE sql STABLE STRICT AS 'SELECT n UNION ALL SELECT d FROM down(nullif(n - 1, 0)) d';
SELECT * FROM down(3);

CREATE VIEW unnamed AS SELECT * FROM ids(2), named(), pairs(1), anonymous() AS (k int, l varchar) WHERE k = 1;
ALTER FUNCTION pairs RENAME TO couples; SELECT * FROM unnamed; DROP VIEW unnamed;

-- Privileges and policies are those of the caller, in a view too.
CREATE FUNCTION whose() RETURNS name LANGUAGE sql SECURITY DEFINER AS 'SELECT current_user';
CREATE FUNCTION all_ids() RETURNS SETOF int LANGUAGE sql STABLE SECURITY DEFINER AS 'SELECT id FROM t';
CREATE VIEW listed AS SELECT * FROM ids(0); GRANT SELECT ON listed TO ann;
ann: SELECT whose() = current_user, same(1, 1); SELECT * FROM all_ids(); SELECT * FROM ids(0); SELECT * FROM listed;
GRANT SELECT (id) ON t TO ann; ALTER TABLE t ENABLE ROW LEVEL SECURITY; CREATE POLICY odd ON t USING (same(id % 2, 1));
ann: SELECT * FROM ids(0); SELECT * FROM listed; SELECT id FROM rows_from(0); SELECT * FROM all_ids();
ann: SELECT * FROM ids(0) i WHERE 1 / (i - 2) < 5; PREPARE q AS SELECT twice(1); EXECUTE q;
REVOKE EXECUTE ON FUNCTION twice, ids FROM PUBLIC;
ann: EXECUTE q; SELECT twice(1); SELECT * FROM ids(0); SELECT * FROM listed;

-- Assignments that edit their variable in place.
CREATE FUNCTION edits() RETURNS SETOF text LANGUAGE plpgsql AS $$
 DECLARE a int[]\; copy int[]\; z int[]\; m int[] := '{{1,2},{3,4}}'\; s text := ''\; v varchar := 'v'\; f numeric(3, 1)[] := '{1}'\;
 BEGIN
 FOR i IN 1..9 LOOP a := array_append(a, i)\; z[i - 1] := coalesce(z[i - 2], 0) + cardinality(a)\; s := s || i || ','\; END LOOP\;
 copy := a\; a[2] := a[9] + array_length(a, 1)\; a[12] := array_upper(a, 1)\; a := a || 1 || ARRAY[a[1], a[14]] || NULL::int[]\;
 RETURN NEXT a\; RETURN NEXT copy\; RETURN NEXT z\; RETURN NEXT s\;
 z := z || 0\; RETURN NEXT concat_ws(' ', array_lower(z, 1), array_upper(z, 1), array_length(z, 2), z[10], z[9], array_dims(z))\;
 z[-2] := 5\; z := z || z\; a := array_cat(a, '[5:6]={7,8}')\; a := 0 || a\; RETURN NEXT z\; RETURN NEXT a\;
 m[2][1] := m[1][2] + cardinality(m)\; m := m || ARRAY[5, 6]\; m[3][2] := NULL\; RETURN NEXT m\;
 f := f || 1.26\; f[1] := 2.55\; RETURN NEXT f\; v := v || v\; v := v || length(v)\; RETURN NEXT v\;
 BEGIN f := f || 1.0 || 1000.0\; EXCEPTION WHEN numeric_value_out_of_range THEN RETURN NEXT f\; END\;
 BEGIN copy := copy || 1 || 1 / (copy[1] - 1)\; EXCEPTION WHEN division_by_zero THEN RETURN NEXT copy\; END\;
 BEGIN m[4][1] := 0\; EXCEPTION WHEN array_subscript_error THEN RETURN NEXT m\; END\;
 BEGIN m := array_append(m, 0)\; EXCEPTION WHEN data_exception THEN RETURN NEXT m\; END\;
 BEGIN copy[NULL] := 0\; EXCEPTION WHEN null_value_not_allowed THEN RETURN NEXT copy\; END\;
 BEGIN copy[2000000000] := 0\; EXCEPTION WHEN program_limit_exceeded THEN RETURN NEXT copy\; END\;
 copy := copy || 10\; RETURN QUERY SELECT sum(x)::text FROM unnest(copy) x\; s := s || 'x' || NULL\; RETURN NEXT s\;
 END $$;
SELECT * FROM edits() WITH ORDINALITY ORDER BY 2;
DO $$ DECLARE s varchar(2) := 'a'\; BEGIN s := s || 'b'\; s := s || 'c'\; END $$;
DO $$ DECLARE s text NOT NULL := 'a'\; BEGIN s := s || 'b'\; s := s || NULL\; END $$;
DO $$ DECLARE a positive[] := '{1}'\; BEGIN a[2] := 2\; a[3] := 0\; END $$;
DO $$ DECLARE a CONSTANT int[] := '{1}'\; BEGIN a := a || 2\; END $$;
