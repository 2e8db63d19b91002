-- A setting can give only the format or only the order, and a stored constant keeps its meaning.
set datestyle = 'ISO, YMD'; show datestyle; set datestyle = german; show datestyle; set datestyle = sql, us; show datestyle;
set datestyle = 'iso, sql'; set datestyle = 'roman'; set datestyle = dmy; show datestyle;
create table styled (d date default '01/02/2024', i interval default '-1 day 2 hours');
prepare ambiguous as select '03/04/2024'::text::date;
execute ambiguous; set datestyle = 'iso, mdy'; set intervalstyle = sql_standard; insert into styled default values returning *;
execute ambiguous;
reset datestyle; reset intervalstyle; table styled;
-- The newer types as columns, keys and elements.
create table kept (t timetz(1) primary key, m money, a macaddr unique, b macaddr8, r tstzmultirange, p jsonpath, ts timetz[]);
insert into kept values ('12:00:00.26+02', 1.005, '08002b010203', '08002b010203', '{[2024-01-01,)}', '$.a ? (@ > 1)', '{1:00+1}'),
  ('10:00:00.3+00', -7, '08002b010204', null, '{}', 'strict $', '{}'), ('01:00-11', '$3', null, null, null, null, null);
select * from kept order by t; select t from kept where t > '10:00:00.3+00' order by t desc; select sum(m), min(t), max(m) from kept;
select a from kept where a = '08:00:2b:01:02:04'; select p, '{"a": [1, 2]}' @? p from kept; select to_json(kept) from kept;
select distinct p from kept;
select r, count(*) from kept group by r; select pg_typeof(current_time), pg_typeof(current_time(1)), current_time = now()::timetz;
create view spread as select concat_ws('-', variadic array[1, 2]), (date '2024-01-01', interval '2 days') overlaps
  (date '2024-01-02', date '2024-01-05');
table spread; select concat(variadic 1); select jsonb_path_query('[1, 2]', '$[*]', silent => true);
select * from unnest('a:1A,2 b'::tsvector);
-- ltree, with and without its indexes.
create extension ltree; create table tree (p ltree, ps ltree[]);
insert into tree select p, array[p, 'x.y'] from unnest('{"",a,a.b,a.b.c,a.bc,ab,a_b.Cd,b.a}'::ltree[]) p;
select p from tree order by p; select 'a..b'::ltree; select 'a-b'::ltree; select 'a.*{2,1}'::lquery; select 'a &'::ltxtquery;
select '!a|b*@%{1,}.*{,2}.*.c{0,}'::lquery, '!(a | b) & c* | !d'::ltxtquery; select p from tree where p ~ '*.cd@';
select p from tree where p @ 'b% & !a';
create index on tree using gist (p); create index on tree using gist (ps); set enable_seqscan = off;
select p from tree where p <@ 'a.b'; select p from tree where p @> 'a.b.c.d'; select p from tree where 'a' @> p;
select p from tree where p = 'a';
select p from tree where p ~ 'a.*{1}'; select p from tree where p ~ '*.a'; select p from tree where ps <@ 'a'::ltree;
select p from tree where ps @> 'a.b'::ltree;
select p from tree where p <@ ''; select p from tree where p <@ '{a.b,b}'::ltree[]; reset enable_seqscan; drop extension ltree;
