create table t (id serial primary key, n int check (n > 0)); insert into t (n) values (1); create view v as select n from t;
create schema s; create table s.t (a int generated always as identity); grant all on s.t to ann;
grant select on t to nosuch; grant usage on t to ann; grant select on nosuch to ann;
ann: select * from t; select count(*) from t; select (select n from t); select * from v; insert into t values (5, 5); delete from t;
ann: truncate t; drop table t; alter table t add x int; create index on t (n); grant select on t to ann; comment on table t is '';
ann: select nextval('t_id_seq'); table t_id_seq; explain select * from t; copy t to stdout; copy t from stdin; begin; lock t; rollback;
ann: select * from s.t; create table mine (a int); create schema mine; create database mine; drop schema s cascade;
grant select on v to public; grant insert, update on t to ann; grant usage, create on schema s to ann;
ann: select * from v; select * from t; insert into t values (5, 5); insert into t (n) values (6); insert into t values (7, 7) returning n;
ann: update t set n = 2; update t set n = n + 1; update t set n = 2 where id = 1; insert into s.t default values returning *;
ann: insert into t values (5, 5) on conflict (id) do update set n = t.n;
ann: create view s.mine as select * from public.t; table s.mine; create table s.copy as select * from public.t;
ann: create table s.child (a int references public.t); create materialized view s.m as select * from public.t with no data;
refresh materialized view s.m; table s.mine;
grant usage on all sequences in schema public to ann; grant select, references on all tables in schema public to ann;
ann: insert into t (n) values (6) returning *; select setval('t_id_seq', 1); table s.mine; refresh materialized view s.m;
ann: create table s.child (a int references public.t); prepare q as select n from t; execute q;
revoke all on t from ann;
ann: execute q; insert into s.child values (1); insert into s.child values (99);
alter table t owner to ann;
ann: execute q; select setval('t_id_seq', 10); drop table t cascade;
-- Looking up a relation by name needs USAGE on its schema. Stored definitions have looked it up already
create schema hid; create sequence hid.s; grant usage on sequence hid.s to ann; create table numbered (n int default nextval('hid.s'));
create view next_number as select nextval('hid.s'); grant all on numbered, next_number to ann;
ann: select nextval('hid.s'); select to_regclass('hid.s'); insert into numbered default values returning n; table next_number;

-- Every role already has these privileges on built-in objects.
create extension pgcrypto; grant select on pg_stat_database, pg_catalog.pg_class, information_schema.tables to ann; grant select (nosuch) on pg_class to ann;
grant usage on schema pg_catalog, information_schema to ann; grant select on all tables in schema information_schema to ann; grant usage on type text to ann;
grant execute on function md5(text), gen_random_uuid(), public.digest(text, text) to ann; grant execute on function md5(int) to ann;
grant usage on function md5(text) to ann; grant create on tablespace pg_default to ann; grant create on tablespace nosuch to ann;
revoke all on pg_class from ann; revoke all on function md5(text) from ann; revoke create on schema pg_catalog from public; revoke all on tablespace pg_default from ann;
ann: select md5('a'), count(*) > 0 from pg_class;
