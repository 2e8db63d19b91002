-- Methods, operator classes and options.
create table t (id int primary key, a int, s text, n int[], j jsonb, v tsvector, r int4range, h inet, p point, b box, k json);
create index on t using gin (a); create index on t using gist (a); create index on t using gin (s gin_trgm_ops); create index on t using gist (h);
create extension btree_gist; create extension pg_trgm; create index on t using nope (a); create index on t (p); create index on t using hash (k);
create index on t using gin (r); create index on t using gist (n); create index on t using gin (a gin_trgm_ops); create index on t using gin (j nope_ops);
create index on t using hash (a, s); create unique index on t using gin (n); create index on t using gin (n desc); create index on t using gin (n) include (a);
create index on t (a) with (fastupdate = on); create index on t (a) with (fillfactor = 5); create index on t using gin (n) with (fastupdate = maybe);
create index on t (a desc, s nulls first) include (j) with (fillfactor = 70); create index on t using hash (s text_ops);
create index on t using gin (n array_ops, j) with (fastupdate = off, gin_pending_list_limit = 128); create index on t using gin (j jsonb_path_ops) where a > 0;
create index on t using gist (v); create index on t using gist (s gist_trgm_ops); create index on t using gist (a, r) include (s) with (buffering = on);
create index on t using gist (h inet_ops); create index on t using gist (p, b); create index on t using spgist (p kd_point_ops); create index on t using spgist (s);
create index on t using brin (a, r) with (pages_per_range = 4, autosummarize); create index on t using gin (to_tsvector('english', s));
alter table t add unique (a) with (fillfactor = 80);
select pg_get_indexdef(indexrelid), amname, reloptions, indnatts, indnkeyatts, indisvalid from pg_index join pg_class c on c.oid = indexrelid
 join pg_am m on m.oid = relam where indrelid = 't'::regclass order by 1;
select indexrelid::regclass::text, opcname, opcdefault from pg_index join pg_opclass c on c.oid = indclass[0]
 where indrelid = 't'::regclass order by 1;
insert into t (id, a, s, n, r) values (1, 1, 'the cats', '{1}', '[1,2)'), (2, 2, 'a dog', '{2}', '[2,3)');
alter table t add z float8 default random(); alter table t alter n type text[]; select id from t where n @> '{2}'; alter table t alter n type text;
select id from t where to_tsvector('english', s) @@ to_tsquery('english', 'cat'); drop extension pg_trgm; drop extension btree_gist;
create table copied (like t including all); insert into copied table t; select id from copied where s like '%dog%'; drop table copied;
-- Rebuilding.
reindex index t_a_key; reindex table t; reindex (verbose) schema public; reindex index t_pkey; reindex index nope; reindex index t; reindex database other;
reindex table concurrently t; select id from t where a = 1 and r @> 1; select count(*) from pg_index where indrelid = 't'::regclass;
create function f(int) returns int immutable language plpgsql as 'begin return $1\; end'; create index on t (f(a));
create or replace function f(int) returns int immutable language plpgsql as 'begin return -$1\; end'; reindex index t_f_idx; select id from t where f(a) = -2;
begin; create index concurrently on t (a); rollback; begin; reindex table concurrently t; rollback; begin; drop index concurrently t_f_idx; rollback;
do 'begin create index concurrently on t (a)\; end'; drop index concurrently t_f_idx, t_v_idx; drop index concurrently t_f_idx cascade;
drop index concurrently t_a_key; drop index concurrently t_f_idx; drop index concurrently if exists t_f_idx; create index concurrently if not exists t_v_idx on t (a);
create temp table scratch (a int); create index concurrently on scratch (a); create index concurrently on nope (a); create index concurrently on t (k);
create table parts (a int, n int[]) partition by list (a); create table part1 partition of parts for values in (1); create index on parts using gin (n);
create table part2 (n int[], a int); insert into part2 values ('{5}', 2); alter table parts attach partition part2 for values in (2);
insert into parts values (1, '{5}'), (1, '{6}'); reindex table parts; select a from parts where n @> '{5}'; create index concurrently on parts (a);
ann: reindex table t; reindex index concurrently t_v_idx; create index concurrently on t (a); drop index concurrently t_v_idx; reindex schema public;
-- Exclusion constraints.
create table e (id int, room int, during int4range, exclude using gist (room with =, during with &&) where (id > 0),
 constraint same exclude ((id + 1) with =) include (room) with (fillfactor = 70) deferrable initially deferred);
select conname, contype, condeferrable, pg_get_constraintdef(oid), pg_get_indexdef(conindid), indisexclusion, indisunique, indimmediate
 from pg_constraint join pg_index on indexrelid = conindid where conrelid = 'e'::regclass order by 1;
select count(*) from information_schema.table_constraints where table_name = 'e';
insert into e values (1, 1, '[1,5)'), (2, 1, '[5,9)'), (3, 2, '[1,9)'), (-1, 1, '[1,9)'), (4, null, '[1,9)'), (5, 1, 'empty'), (6, 1, 'empty');
insert into e values (7, 1, '[4,6)'); insert into e values (7, 3, '[1,3)'), (8, 3, '[2,4)'); update e set id = 9 where id = -1; update e set during = '[1,6)' where id = 1;
insert into e values (7, 8, '[4,6)') on conflict do nothing; insert into e values (7, 1, '[4,6)') on conflict (room, during) do nothing;
insert into e values (7, 1, '[4,6)'), (8, 3, '[1,3)'), (9, 3, '[2,4)') on conflict on constraint e_room_during_excl do nothing returning id;
insert into e values (7, 1, '[4,6)') on conflict on constraint e_room_during_excl do update set id = 0;
begin; insert into e values (1); update e set id = 20 where id = 1 and room is null; commit; begin; insert into e values (1); set constraints same immediate; rollback;
begin; savepoint s; delete from e where id = 1; insert into e values (30, 1, '[1,2)'); rollback to s; insert into e values (31, 1, '[1,2)'); rollback;
alter table e add exclude using gist (during with &&); alter table e add exclude using gist (during with @>); alter table e add exclude (id with <);
alter table e add exclude using gin (id with =); alter table e add exclude using gist (id with &&); alter table e add constraint same exclude (room with =);
alter table parts add exclude (a with =); create table child (id int references e (id)); drop index same;
alter table e alter room type bigint using 1; alter table e add z float8 default random(); insert into e values (40, 1, '[4,6)');
create table e2 (like e including indexes); insert into e2 values (1, 1, '[1,5)'), (2, 1, '[1,5)'); reindex table e; insert into e values (40, 1, '[4,6)');
alter table e enable row level security; create policy own on e using (id > 30); grant all on e to ann;
ann: insert into e values (40, 1, '[4,6)'); insert into e values (41, 9, '[4,6)'); select id from e where during && '[1,9)' and 1 / (id - 1) >= 0;
alter table e drop constraint same; alter table e drop during; insert into e values (1, 1), (1, 1); select count(*) from pg_constraint where conrelid = 'e'::regclass;
-- Points and boxes.
select point '1,2', point ' ( -1.5 , 1e300 ) ', point '(NaN,Infinity)', box '((1,4),(3,2))', box '(0,0),(1,1)', box '(1,2,3,4)', box '4,3,2,1', array[point(1, 2)];
select '{(1,2),(3,4)\;"0,0,1,1"\;NULL}'::box[], to_json(array[box '1,2,3,4', box '0,0,0,0']);
select point '(1,2'; select point '1'; select point '(1,2,3)'; select point '(1e999,0)'; select box '(1,2)'; select box '(1,2),(3,4),(5,6)'; select box '((1,2),(3,4)';
select p + q, p - q, p * q, p / q, p <-> q, p <> q, p ?- q, p[0], p[1], p[2], p::box, box(p, q), to_json(p) from (values (point(1.1, 2), point(-3, 0.7))) v (p, q);
select a # b, a # box '9,9,8,8', bound_box(a, b), area(a), width(a), height(a), center(a), @@ a, a::point, a[0], a[1], a = b, a < b, a <-> b, a + point(1, 1),
 a * point(0, 1), a <-> point(9, 7), point(1, 1) <-> a from (values (box '0,0,4,2', box '1,1,3,5')) v (a, b);
select area(box '1e200,1e200,0,0'); select area(box '1e-200,1e-200,0,0'); select area(box 'inf,1,0,0'); select width(box '1e308,1,-1e308,0');
select center(box '1.7e308,1,1.6e308,0'); select box '1e200,1e200,0,0' = box '1e300,1e200,0,0'; select point(1e308, 0) <-> point(-1e308, 0);
select point(1.7e308, 1.7e308) <-> point(0, 0); select point(1e200, 1e200) <-> point(0, 0), point 'inf,1' <-> point(0, 0);
select point(1, 1) / point(0, 0); select point(1e308, 0) * point(10, 0); select point(1, 1) = point(1, 1); select p from t order by p; select distinct b from t;
CREATE TABLE moments (t timestamp PRIMARY KEY, d date, z timestamptz) PARTITION BY RANGE (t); CREATE INDEX ON moments (d);
CREATE TABLE early PARTITION OF moments FOR VALUES FROM (MINVALUE) TO ('2011-12-31'); CREATE TABLE late PARTITION OF moments DEFAULT;
INSERT INTO moments SELECT t, t, t FROM generate_series(timestamp '2011-12-28', '2012-01-02', '7 hours') t;
INSERT INTO moments VALUES ('infinity', 'infinity', 'infinity'), ('-infinity', '-infinity', '-infinity'); SET enable_seqscan = off;
SELECT (SELECT array_agg(t ORDER BY t) FROM moments WHERE d > o.t), (SELECT array_agg(t ORDER BY t) FROM moments WHERE o.t >= d),
    (SELECT array_agg(t ORDER BY t) FROM moments WHERE d = o.t) FROM moments o ORDER BY o.t;
SET TIME ZONE 'Asia/Tokyo';
SELECT (SELECT array_agg(t ORDER BY t) FROM moments WHERE t >= o.z), (SELECT array_agg(t ORDER BY t) FROM moments WHERE t < o.z),
    (SELECT array_agg(t ORDER BY t) FROM moments WHERE d <= o.z) FROM moments o ORDER BY o.t;
SET TIME ZONE 'Pacific/Apia';
SELECT t FROM moments WHERE t::timestamptz >= '2011-12-30 12:00+00' ORDER BY t; RESET TIME ZONE; RESET enable_seqscan;
CREATE UNIQUE INDEX ON late (z) WHERE z >= '2012-01-01 00:00+00';
INSERT INTO late VALUES ('2020-01-01', NULL, 'infinity') ON CONFLICT (z) WHERE z >= '2012-01-01T01:00+01' DO NOTHING;
CREATE INDEX moments_only ON ONLY moments (d, t); SELECT indisvalid FROM pg_index WHERE indexrelid = 'moments_only'::regclass;
CREATE EXTENSION IF NOT EXISTS citext; CREATE EXTENSION IF NOT EXISTS pg_trgm; CREATE TABLE names (n citext);
CREATE INDEX ON names USING gin (n gin_trgm_ops); INSERT INTO names VALUES ('Wool Coat'), ('socks'), (NULL); SET enable_seqscan = off;
SELECT n FROM names WHERE n LIKE '%OOL c%'; SELECT n FROM names WHERE n = 'SOCKS'; SELECT n FROM names WHERE n % 'sock'; RESET enable_seqscan;
