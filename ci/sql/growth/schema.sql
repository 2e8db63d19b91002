-- Each line is a shape: its name, and statements that commit one by one and leave the schema as it was.
control indexes: SELECT count(pg_get_indexdef(indexrelid)) FROM pg_index WHERE indexrelid > 16383
-- DDL, and the statement after it
create and drop table: CREATE TABLE x (id serial PRIMARY KEY, name text UNIQUE); INSERT INTO x DEFAULT VALUES; DROP TABLE x; SELECT * FROM t3
table with a foreign key: CREATE TABLE x (id int REFERENCES t3); DROP TABLE x
table like another: CREATE TABLE x (LIKE t3 INCLUDING ALL); DROP TABLE x
table from a query: CREATE TABLE x AS SELECT * FROM t3; DROP TABLE x
temporary table: BEGIN; CREATE TEMP TABLE x (id int) ON COMMIT DROP; INSERT INTO x VALUES (1); COMMIT
partition: CREATE TABLE x (k int) PARTITION BY LIST (k); CREATE TABLE x1 PARTITION OF x DEFAULT; INSERT INTO x VALUES (1); UPDATE x SET k = 2; DROP TABLE x
add and drop column: ALTER TABLE t4 ADD extra int DEFAULT 1; SELECT * FROM t4; ALTER TABLE t4 DROP extra
change type: ALTER TABLE t3 ALTER amount TYPE bigint; ALTER TABLE t3 ALTER amount TYPE int
rename table: ALTER TABLE t3 RENAME TO x; ALTER TABLE x RENAME TO t3
add and drop constraint: ALTER TABLE t3 ADD CONSTRAINT x CHECK (id > 0); ALTER TABLE t3 DROP CONSTRAINT x
create and drop index: CREATE INDEX x ON t3 (amount); DROP INDEX x
create and drop view: CREATE VIEW x AS SELECT * FROM v3; DROP VIEW x
create and drop function: CREATE FUNCTION x() RETURNS int LANGUAGE sql AS 'SELECT 1'; SELECT x(); DROP FUNCTION x
create and drop trigger: CREATE TRIGGER x BEFORE INSERT ON t3 FOR EACH ROW EXECUTE FUNCTION touch(); DROP TRIGGER x ON t3
create and drop type: CREATE TYPE x AS ENUM ('a'); ALTER TYPE x ADD VALUE 'b'; DROP TYPE x
create and drop schema: CREATE SCHEMA x; CREATE TABLE x.x (id int); DROP SCHEMA x CASCADE
create and drop role: CREATE ROLE x; GRANT SELECT ON t3 TO x; REVOKE ALL ON t3 FROM x; DROP ROLE x
truncate one table: TRUNCATE lone RESTART IDENTITY; INSERT INTO lone DEFAULT VALUES
comment: COMMENT ON TABLE t3 IS 'x'; DELETE FROM t3 WHERE id = 0
analyze: ANALYZE t3; SELECT * FROM t3
rolled back migration: BEGIN; ALTER TABLE t3 ADD extra int; SAVEPOINT s; DROP TABLE t3 CASCADE; ROLLBACK TO s; ROLLBACK
set constraints: BEGIN; SET CONSTRAINTS t3_parent_fkey DEFERRED; COMMIT
-- What drivers and ORMs ask about one object
regclass: SELECT 't3'::regclass, to_regclass('s3.missing'), 't3_pkey'::regclass::oid::regclass
class by name: SELECT oid, relkind FROM pg_class WHERE relname = 't3'
class by oid: SELECT relname, relhastriggers FROM pg_class WHERE oid = 't3'::regclass
class in a schema: SELECT c.oid FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace WHERE c.relname = 't3' AND n.nspname = 'public'
class by pattern: SELECT c.oid, n.nspname FROM pg_class c LEFT JOIN pg_namespace n ON n.oid = c.relnamespace WHERE c.relname OPERATOR(pg_catalog.~) '^(t3)$' COLLATE pg_catalog.default AND pg_table_is_visible(c.oid)
attributes: SELECT attname, format_type(atttypid, atttypmod), col_description(attrelid, attnum) FROM pg_attribute WHERE attrelid = 't3'::regclass AND attnum > 0
attributes with defaults: SELECT attname, pg_get_expr(adbin, adrelid) FROM pg_attribute LEFT JOIN pg_attrdef ON adrelid = attrelid AND adnum = attnum WHERE attrelid = 't3'::regclass
attributes with types: SELECT attname, typname FROM pg_class c JOIN pg_attribute ON attrelid = c.oid JOIN pg_type t ON t.oid = atttypid WHERE relname = 't3'
default by subquery: SELECT (SELECT pg_get_expr(adbin, adrelid) FROM pg_attrdef WHERE adrelid = attrelid AND adnum = attnum) FROM pg_attribute WHERE attrelid = 't3'::regclass
primary key columns: SELECT attname FROM pg_index JOIN pg_attribute ON attrelid = indrelid AND attnum = ANY (indkey) WHERE indrelid = 't3'::regclass AND indisprimary
indexes: SELECT i.relname, pg_get_indexdef(indexrelid) FROM pg_class t JOIN pg_index ON indrelid = t.oid JOIN pg_class i ON i.oid = indexrelid WHERE t.relname = 't3'
constraints: SELECT conname, pg_get_constraintdef(oid), obj_description(oid, 'pg_constraint') FROM pg_constraint WHERE conrelid = 't3'::regclass
constraint by name: SELECT 1 FROM pg_constraint WHERE conname = 't3_pkey'
triggers: SELECT pg_get_triggerdef(oid) FROM pg_trigger WHERE tgrelid = 't3'::regclass
serial sequence: SELECT pg_get_serial_sequence('t3', 'id')
dependents: SELECT objid, deptype FROM pg_depend WHERE refclassid = 'pg_class'::regclass AND refobjid = 't3'::regclass
type by name: SELECT oid, typarray FROM pg_type WHERE typname = 'e3'
type by oid: SELECT typname FROM pg_type WHERE oid IN (23, 'e3'::regtype)
enum labels: SELECT enumlabel FROM pg_enum JOIN pg_type t ON t.oid = enumtypid WHERE typname = 'e3' ORDER BY enumsortorder
function by name: SELECT pg_get_functiondef(oid) FROM pg_proc WHERE proname = 'f3'
schema by name: SELECT oid FROM pg_namespace WHERE nspname = 's3'
pg_tables: SELECT 1 FROM pg_tables WHERE schemaname = 'public' AND tablename = 't3'
pg_indexes: SELECT indexdef FROM pg_indexes WHERE tablename = 't3'
standard tables: SELECT EXISTS (SELECT 1 FROM information_schema.tables WHERE table_schema = current_schema() AND table_name = 't3')
standard columns: SELECT column_name, data_type, column_default FROM information_schema.columns WHERE table_name = 't3' OR table_name = 't4'
