-- Which of a group's equal values a query returns is unspecified, so results are in lower case.
create collation caseless (provider = icu, locale = 'und-u-ks-level2', deterministic = false); create collation bad (locale = 'C', deterministic = false);
create collation plain (provider = icu, locale = '@colStrength=primary', deterministic = false); create collation tied (provider = icu, locale = 'und-u-ks-level1');
create collation unaccented (provider = icu, locale = 'und-u-ks-level1-kc-true', deterministic = false); create collation canonical (provider = icu, locale = 'und', deterministic = false);
select collname, collisdeterministic from pg_collation where collnamespace <> 11;
select a, b, a = b collate caseless, a = b collate plain, a = b collate unaccented, a = b collate canonical, a = b collate tied, a <> b collate plain, a < b collate caseless
 from unnest(array['e', 'E', 'é', U&'e\0301', 'f', '']) a, unnest(array['e', 'É', 'é', null]) b;
create table t (id int primary key, a text collate caseless, v varchar(9) collate caseless, c char(4) collate caseless, b text, l text[] collate caseless);
insert into t select n, s, s, s, s, array[s] from unnest('{ab,AB,Ab,b,B,c,NULL,NULL}'::text[]) with ordinality u (s, n);

-- Comparisons and joins.
select id from t where a = 'aB'; select id from t where v <> 'aB'; select id from t where c = 'B '; select id from t where a = 'ab' collate "C"; select id from t where l = '{aB}';
select id from t where a in ('aB', 'C'); select id from t where v not in ('aB', 'C'); select id from t where a = any ('{aB}'); select id from t where a <> any ('{aB}');
select id from t where a = all ('{aB,AB}'); select id from t where 'aB' = any (l); select id from t where l @> '{B}'; select id from t where l && '{C,B}';
select id from t where a in (select 'aB'); select id from t where 'aB' in (select a); select id from t where upper(b) not in (select a from t where id = 1);
select id from t where (a, id) in (select upper(b), id from t); select id from t where (a, id) = ('AB', 1); select id from t where (a, id) > ('AB', 1);
select id, nullif(a, 'aB'), case a when 'C' then 1 end, a is distinct from 'b', a between 'AB' and 'B', a || 'x' = 'BX', case a || left(random()::text, 0) when 'C' then 1 end from t;
select x.id, y.id from t x join t y using (a); select x.id, y.id from t x full join t y on x.v = y.b; select id, (select count(*) from t y where y.a = t.b) from t;
select id from t where exists (select from t y where y.a = t.a and y.id > t.id); select id from t, unnest(l) e where e = 'aB';
with w as materialized (select a from t) select count(*) from w where a = 'aB'; select id from t order by a, id desc; select lower(min(a)), lower(max(v)) from t;
create table other (a text collate plain); insert into other values ('ÁB'); select id from t, other o where t.a = o.a; select id from t, other o where t.a = o.a collate plain;
select id from t where a like 'a%'; select id from t where a ~ 'a'; select id from t where a collate "C" like 'a%'; select strpos(a, 'b') from t; select replace(a, 'b', '') from t;

-- Groups, duplicates and windows.
select lower(a), count(*) from t group by a; select lower(v), lower(c), count(*) from t group by v, c having v <> 'C' order by v; select count(*) from t group by l;
select lower(a), id > 2, grouping(a), count(*) from t group by rollup (a, id > 2); select lower(x), n from (select b collate caseless, count(*) from t group by 1) s (x, n);
select count(*) from t group by a collate "C"; select b from t group by a; select count(*) from (select a from t group by a) s where a = 'aB';
select lower(a) from (select distinct a from t) s; select distinct on (a) id from t order by a, id desc; select count(distinct a), count(distinct (v, 1)), count(distinct b) from t;
select id, count(*) over (partition by a), rank() over (order by a) from t; select count(*) from (select distinct a, b from t) s;
select lower(a) from (select a from t union select 'C') s; select lower(a) from (select a from t intersect select unnest('{aB,NULL,x}'::text[])) s;
select lower(a) from (select a from t except select 'aB') s; select lower(a) from (select a from t except all select 'aB') s;
select lower(a) from (select a from t intersect all select unnest('{aB,aB,C,C}'::text[])) s;
create view grouped as select a, count(*) from t group by a; select count from grouped where a = 'aB'; create table copied as select a, v || '' as v from t;
select count(*) from copied where a = 'aB' and v = 'aB'; create materialized view stored as select a from t; select count(distinct a) from stored;

-- Indexes.
create unique index on t (a); create index on t (a text_pattern_ops); create index on t (a, id); create index on t using hash (v); create index on t using brin (c); set enable_seqscan = off;
select id from t where a = 'aB'; select id from t where a in ('aB', 'C'); select id from t where a = 'ab' collate "C"; select id from t where a > 'AB'; select id from t where a is null;
select a from t where a = 'aB' order by a collate "C"; select id from t where a = 'aB' order by id desc; select id from t where v = 'aB'; select id from t where c = 'aB'; reset enable_seqscan;
create table login (mail text collate caseless unique, n int); insert into login values ('Ann', 1); insert into login values ('ANN', 2); insert into login values ('x'), ('X');
insert into login values ('aNN', 3) on conflict (mail) do update set n = excluded.n where login.mail = excluded.mail returning *; update login set mail = 'ANN' returning mail = 'ann';
merge into login using (select 'ann' m) s on mail = m when matched then update set n = 4; table login; delete from login where mail = 'ann';
create table later (a text collate caseless unique deferrable); insert into later values ('a'), ('A');
create table changed (a text unique, b text check (b <> 'x')); insert into changed values ('a', 'X'), ('A', 'y');
alter table changed alter a type text collate caseless; alter table changed alter b type text collate caseless; delete from changed where a = 'A';
alter table changed alter a type text collate caseless; insert into changed values ('A', 'y');

-- Primary and foreign keys.
create table parent (k text collate caseless primary key, n int); insert into parent values ('a', 1), ('b', 2); insert into parent values ('A'); insert into parent values (null);
select lower(k), n from parent group by k; select indisprimary from pg_index where indrelid = 'parent'::regclass; create table twin (like parent including all); insert into twin values ('a'), ('A');
create table child (k text collate caseless references parent); create table follower (k text collate caseless references parent on update cascade on delete cascade);
insert into child values ('A'); insert into child values ('c'); insert into follower values ('B'), ('b'), ('A'); delete from parent where k = 'a'; update parent set k = 'A' where n = 1;
update parent set k = 'c' where n = 2; select lower(k) from follower; delete from parent where n = 2; select lower(k) from follower; alter table parent alter k type text collate "C";
delete from child; insert into child values ('a'); alter table parent alter k type text collate "C";

-- Domains, and the name of a collation.
create domain mail as text collate caseless; select 'a'::mail = 'A', 'a'::mail = 'A' collate "C"; select id from t where b::mail = 'aB'; select collation for (id) from t;
select distinct collation for (a), collation for (b), collation for (a || b), collation for (b collate "C"), collation for ('a'), collation for (b::mail) from t;
create table declared as select b collate caseless from t; select distinct collation for (b) from declared; select 'aB' collate "C" in (select a from t);
