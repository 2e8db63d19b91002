create table idioms.public.t (id int primary key, n int default 7); create table other.public.t (id int); select * from other.public.t;
insert into idioms.public.t values (1, 1); select idioms.public.t.id, idioms.public.t.* from idioms.public.t; comment on column idioms.public.t.n is 'x';
create function idioms.public.f() returns bigint language sql as 'select count(*) from idioms.public.t'; select idioms.public.f(), 1::idioms.pg_catalog.int4;
do $$ begin execute 'update idioms.public.t set n = 2'\; end $$; create view idioms.public.v as table idioms.public.t; alter table idioms.public.v rename to w;
drop view idioms.public.w; drop function idioms.public.f(); drop table other.public.t; select a.b.c.d.e from t;
-- Set-returning functions in VALUES.
insert into t values (unnest(array[2, 3]), default) returning *; insert into t (n, id) values (0, generate_series(4, 5) + (select max(id) from t)) returning *;
insert into t values (generate_series(20, 21)), (22); values (generate_series(1, 2)); insert into t values ((select unnest(array[30])), '1');
-- System columns.
insert into t values (1, 5), (40, 5) on conflict (id) do update set n = excluded.n returning id, xmax = 0; insert into t values (41) returning xmax = 0;
insert into t values (1), (42) on conflict do nothing returning id, xmax::text = '0'; update t set n = 6 where id = 2 returning xmax = 0; delete from t where id = 3 returning xmax = 0;
create table seen as select id, xmin::text as version from t; update t set n = 99 where id = 2; select id from t join seen using (id) where t.xmin::text <> version;
update t set n = 0 where id = 2 and xmin::text = (select version from seen where id = 2); select count(xmin) > 0 from pg_class;
select t.id, u.xmax is null from t left join t u on false;
-- Whole rows on the nullable side of a join.
select id, row_to_json(s) from t left join (select id as k, null::int as n from t where id < 3) s on k = id;
select id, to_jsonb(s.*) from t left join lateral (select 1 as one where id = 1) s on true;
with c as (select 1 as k) select id, c is null, c::text from t left join c on k = id;
-- VARIADIC.
select concat_ws('-', variadic array[1, null, 3]), format('%s %s', variadic array['a', 'b']), num_nulls(variadic array[1, null]), concat(variadic null::int[]);
select jsonb_build_object(variadic array['a', 'b']), jsonb_extract_path('{"a": {"b": 1}}', variadic '{a,b}'), concat(variadic '{}'::int[]); select concat(variadic 1);
-- TABLESAMPLE.
create table many as select generate_series(1, 2000) as n; select count(*) from many tablesample system (100); select count(*) from many m tablesample bernoulli (0) where m.n > 0;
select count(*) between 800 and 1200 from many tablesample bernoulli (50); select * from many tablesample bernoulli (101); select * from many tablesample nosuch (1);
select n from many tablesample bernoulli (30) repeatable (1) except select n from many tablesample bernoulli (30) repeatable (1);
select * from many tablesample system (1) repeatable (null); select * from many tablesample system (n); select * from many tablesample system_rows (3);
create extension tsm_system_rows; select count(distinct n) from many tablesample system_rows (3); select * from many tablesample system_rows (-1);
create view sampled as select n from many tablesample bernoulli (100) repeatable (2); select count(*) from sampled; select * from sampled tablesample system (1);
-- SEARCH and CYCLE.
create table edge (a int, b int); insert into edge values (1, 2), (1, 3), (2, 4), (4, 1);
with recursive walk (a, b) as (select * from edge where a = 1 union all select e.* from edge e, walk w where e.a = w.b) cycle a, b set looped using path select * from walk;
with recursive walk as (select * from edge where a = 1 union all select e.* from edge e join walk on e.a = walk.b where e.b > 1) search depth first by b set seq
  select a, b, seq::text, rank() over (order by seq) from walk;
create view walked as with recursive walk as (select * from edge union all select e.* from edge e, walk w where e.a = w.b)
  search breadth first by a, b set seq cycle a set mark to 'Y' default 'N' using path select a, b, seq::text, mark, path::text from walk; table walked;
with recursive w as (select 1 as n union all select n from w) cycle x set m using p table w;
with w as (select 1 as n) search depth first by n set s table w;
-- UNLOGGED is recorded.
create unlogged table quick (id serial primary key); create view persistence as select relname, relpersistence from pg_class where relname like 'quick%'; table persistence;
alter table quick set logged; table persistence; vacuum (analyze) pg_catalog.pg_class;
-- Settings.
set work_mem = 2048; show work_mem; set enable_mergejoin = false; show enable_mergejoin; set effective_cache_size = '1024MB'; set work_mem = 'much'; set max_connections = 1;
set statement_timeout = '1min'; select name, setting, unit, vartype, context, source from pg_settings where name in ('work_mem', 'effective_cache_size', 'statement_timeout');
ann: set log_statement = 'all'; set seq_page_cost = 1.5; show seq_page_cost;
prepare listed (int) as select $1; select name, parameter_types, from_sql from pg_prepared_statements; deallocate listed; select name from pg_prepared_statements;
select * from pg_timezone_names where name in ('Asia/Tokyo', 'UTC'); select pg_describe_object('pg_class'::regclass, 't'::regclass, 2), * from pg_identify_object(1259, 't_pkey'::regclass, 0);
select pg_total_relation_size('many') > 0, pg_indexes_size('many'), pg_database_size('idioms') > 0, pg_relation_size(1), pg_blocking_pids(pg_backend_pid());
-- Routine bodies without quotes.
create function twice(n int default (1)) returns int immutable return n * 2; select twice(), twice(4); create function bad() returns int language plpgsql return 1;
create function total() returns bigint begin atomic insert into edge values (case when true then 9 end)\; return (select count(*) from edge)\; end; select total();
create procedure nothing() begin atomic end; call nothing();
