create table t (a int primary key, b text, spare int); insert into t values (1, 'x', 0), (2, 'y', 0);
create view v (n) as select a, t.b from t where b <> 'it''s'; create view everything as select * from t;
create view w as select n * 2 as twice from v; select * from w; create view v as select 1; create view bad as select a, a from t;
create view bad (a, b) as select 1; create view bad as select * from nosuch; create index on v (n); truncate v; alter table v add x int;
-- A view keeps its meaning when its sources change
alter table t add c int default 5; alter table t rename b to label; alter table t rename to u; create table t (other int);
alter view v rename column n to m; select * from v; select * from w; select * from everything;
alter table u drop spare; alter table u drop c; alter table u alter label type varchar(5); alter table u drop spare cascade;
select * from everything; select * from v; drop table u; drop view v; drop table v;
create or replace view v as select a as m from u; create or replace view v as select a as m, a as b from u;
create or replace view v as select a + 1 as m, label as b, true as extra from u; select * from w; create or replace view u as select 1;
-- Materialized views
create materialized view m as select b, count(*) from v group by b; create unique index on m (count); create unique index on m (b);
insert into u values (3, 'x'); select * from m; refresh materialized view m; select * from m where b = 'x';
insert into m values ('z', 1); delete from m; refresh materialized view u; refresh materialized view m with no data; select * from m;
begin; refresh materialized view m; select * from m; rollback; select * from m;
create materialized view later as select 1 as one with no data; create index on later (one); refresh materialized view later; table later;
drop view m; drop view v, w; drop table u cascade; select * from m; select * from w; drop materialized view later;
-- CREATE TABLE AS
create table c (x, y) as select g, 'text', 1.5::numeric(3,1) as z from generate_series(1, 3000) g; select count(*), sum(x), max(y) from c;
insert into c values (0, '', 1.55) returning *; create table if not exists c as select 1; create table d as select * from c with no data; table d;
-- The stored text means what the original did
create view q as select text 'a''''b' as a, 'c\''' as b, - -x as c from public.c where public.c.x = 1;
create schema s; alter table c set schema s; table q;
create view signs as select @ -3 + 1 as a, ~ -3 * 2 as b, |/ +3 + 1 as c, - @ -2 as d, not not true as e; table signs;
-- Literals are interpreted once, when the view is created
set timezone = 'Asia/Tokyo'; create sequence counter; create view bad as select 'soon'::date;
create view fixed as select 'now'::timestamptz < now() as past, 'now' as word, 'now'::text::timestamptz = now() as present,
  timestamptz '2024-01-01' as instant, date '2024-01-01' as d, (select '{2024-01-01}'::timestamptz[]) as list, nextval('counter');
create materialized view stored as select instant from fixed where instant in ('2024-01-01', '2025-01-01') union all select '2024-06-01';
set timezone = 'UTC'; alter sequence counter rename to renamed; table fixed; refresh materialized view stored; table stored;
-- A view that groups by a primary key depends on it.
create table writer (id int primary key, name text); create view per_id as select id, count(*) from writer group by id;
create view per_writer as select id, name, count(*) from writer group by id; create view above as table per_writer;
select ev_class::regclass::text from pg_depend join pg_rewrite r on r.oid = objid where refclassid = 'pg_constraint'::regclass;
alter table writer drop constraint writer_pkey; alter table writer drop constraint writer_pkey cascade; table per_writer; table per_id;
alter table writer add primary key (id); create view per_writer as select id, name from writer group by id;
alter table writer drop id cascade; table per_writer;
