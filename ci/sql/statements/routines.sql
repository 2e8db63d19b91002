create table t (id int primary key, note text); insert into t values (1, 'a'), (2, 'b');
-- SQL
create function add(a int, b int default 1) returns int language sql immutable strict as 'select a + b';
select add(1), add(b => 2, a => 3), add(null); select add('a'); select add(1, 2, 3); create function add(int, int) returns int language sql as '';
create function wrong() returns int language sql as 'select now()'; create function wrong() returns int language sql as 'table nosuch';
create function notes(variadic ids int[]) returns setof t language sql stable as 'select * from t where id = any (ids)';
select * from notes(1, 2); select (notes(variadic '{2}')).note; select id, notes(id) from t;
create function first(anyarray) returns anyelement language sql as 'select $1[1]'; select first('{a}'::text[]), first(array[1.5]);
create aggregate total(int) (sfunc = add, stype = int, initcond = '10'); select total(id) from t; select total(id) over (order by id) from t;
create index on t (add(id)); drop function add; create or replace function add(a int, b int default 1) returns text language sql as 'select 1';
select pg_get_functiondef('add'::regproc), pg_get_function_result('notes(int[])'::regprocedure); drop function add cascade;
-- PL/pgSQL
create function walk(n int, out steps int, out trail text) language plpgsql as $$ declare r record\; begin steps := 0\; trail := ''\;
  while n > 1 loop n := case when n % 2 = 0 then n / 2 else 3 * n + 1 end\; steps := steps + 1\; end loop\;
  for r in select * from t order by id loop continue when r.id = 1\; trail := trail || r.note\; end loop\; end $$; select * from walk(6);
create function put(k int) returns text language plpgsql as $$ declare state text\; begin insert into t values (k + 100), (k)\; return 'new'\;
  exception when unique_violation then get stacked diagnostics state = constraint_name\; return state\; end $$; select put(1), put(3); table t;
create function pick(name text) returns table (id int) language plpgsql as $$ begin
  return query execute format('select id from %I where id < $1', name) using 3\; if not found then raise 'empty' using errcode = '22012'\; end if\;
  id := 0\; return next\; end $$; select * from pick('t'); select * from pick('nosuch');
do $$ declare v int\; begin select id into strict v from t\; end $$; do $$ declare v int\; begin select id into strict v from t where false\; end $$;
do $$ declare id int\; begin perform id from t\; end $$; do $$ begin assert false\; end $$; do $$ begin raise exception 'no %', 1\; end $$;
do $$ declare c cursor for select id from t order by id\; v int\; begin open c\; fetch c into v\; close c\; create table made as select v\; end $$;
table made; create function endless() returns int language plpgsql as $$ begin return endless()\; end $$; select endless();
create function silent() returns int language plpgsql as $$ begin end $$; select silent(); do $$ begin nonsense\; end $$;
create function sneaky() returns int language plpgsql stable as $$ begin delete from t\; return 1\; end $$; select sneaky();
-- Procedures
create procedure batch(inout n int) language plpgsql as $$ begin insert into t values (n)\; commit\; insert into t values (n + 1)\; rollback\;
  n := n * 2\; end $$; call batch(10); select id from t where id between 10 and 11; begin; call batch(20); rollback; select batch(1); call put(1);
-- Privileges
create function peek() returns bigint language sql security definer as 'select count(*) from t';
create function try() returns bigint language sql as 'select count(*) from t';
ann: select peek(); select try(); drop function peek; create function pg_temp.peek() returns bigint language sql as 'select 0'; select peek();
revoke execute on function peek from public;
ann: select peek(); select has_function_privilege('public.peek()', 'execute');
prepare q (int) as select note from t where id = $1; execute q (2); execute q (1, 2); deallocate q; execute q (1);
-- An owner's code never gets the privileges of its caller
create schema ann authorization ann;
ann: create function ann.climb() returns name language plpgsql security definer as $$ begin reset role\; return current_user\; end $$;
ann: create function ann.who() returns name language sql as 'select current_user'; create materialized view ann.seen as select ann.who();
select ann.climb(); refresh materialized view ann.seen; table ann.seen; select current_user = 'ann';
ann: create function ann.raid() returns trigger language plpgsql as $$ begin drop table public.made\; return null\; end $$;
ann: create temp table bait (a int) on commit delete rows; create trigger t before truncate on bait execute function ann.raid(); insert into bait values (1);
table made;
