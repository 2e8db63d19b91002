-- One statement per line. Each must give PostgreSQL's columns and rows, or its SQLSTATE.
-- Grammar
select -2 ^ 2, ~1 + 1, - - 1, -2147483648, 2 * -1, 1>-1, 1<-1, 1<>-1, 1>=-1, 5%2, @ -3 + 1, 1=-1
select 1 is distinct from 2 and false, 1 is not distinct from 1 or false, not exists (select 1) is null
select 'a' || 'b' ~ 'ab', 'a' operator(pg_catalog.~) 'a' collate pg_catalog.default, 'a'::text collate "C", pg_catalog.lower('A') collate "C"
select 1 isnull, null notnull, 1 top, 2 as from, 3 sample, 4 view, $x$a'b$x$, E'a\n\x41\101', U&'\0041'
select E'\u00e9'
select 'a' like any (array['b', 'a%']), 'a' not like all (array['b', null]), 'A' ilike all (array['a']), 'a_' like 'a#_' escape '#'
select 'abc' similar to 'a%', substring('hello' for 2), substr('hello', 2), trim(leading 'x' from 'xax'), position('l' in 'hello'), ceil(1.5)
select trim(both from ' a '), trim(leading from ' a '), trim(from ' a ')
select 1::int, 'a'::varchar(3), case when true then 1 end, (select 1 as x), interval '1' day, date('2020-01-01'), int4 '1', char 'abc'
select interval, value, name, date, position, user_id from (select 1 as interval, 2 as value, 3 as name, 4 as date, 5 as position, 6 user_id) s
select 1 in ((select 1), 2), ((select 1) + 1), 1 in ((select 1) union (select 2))
select ((select 1) union (select 1))
table a
select * from only a
select from a
select public.a.id, A.I from public.a
select 1 'a'
select 1 == 1
select 1abc
select 1, from a
select * from a join b
select id from a order by id offset 2 rows fetch first 3 rows only
select id from a order by id offset (2) rows fetch first (1 + 2) rows only
select id from a order by id fetch first row only
select a.id from a join (b join c on b.id = c.id) on a.id = b.id
select a.id from a left join (b left join c on b.id = c.id) on a.i = b.id
select count(*) from a cross join c left join b on a.id = b.id natural join (select 1 as z) z join e on a.id = e.id
-- Names
select id from a, b
select missing from a
select z.id from a
select a.id from a x
select * from a, a
select * from missing
select * from a, (select a.id) s
select * from a, b join c on a.id = c.id
select * from (select 1, 2) s (x, y, z)
select id as x, i as x from a order by x
select id from a order by 2
select -id as id from a order by id
select -id as id from a order by id + 0
select i % 2 as i, count(*) from a group by i
select i from a group by j
select a.*, count(*) from a join b using (i) group by a.id
select (select a.j) from a group by i
select (select a.i + 1), upper(v) from a group by i, v
select id from a where count(*) > 0
select sum(count(*)) from a
select id from a where rank() over () = 1
select distinct i from a order by j
select 1 from a where i
select '{}'::json union select '{}'::json
select row_to_json(x), x::text from a x
select a.id, to_jsonb(c), c.* from a left join c on a.id = c.id
select a.id, to_jsonb(x), x is null from a left join c x on a.id = x.id
select json_agg(s order by id) from (select id, t from a) s
-- Joins
select * from a full join b using (i, j)
select * from a right join c using (id) left join b using (id)
select * from a natural join b
select x.* from (a join c using (id)) x
select count(*) from a, b, c
select count(*) from a left join e on true
select count(*) from e full join a on false
select count(*) from a left join b on random() < 2
select a.id, s.one from a left join (select id, 1 as one from c) s using (id)
select a.id, s.* from a, lateral (select id, a.t from b where b.i = a.i order by id desc limit 2) s
select a.id, s.* from a left join lateral (select a.id where a.i > 2) s on true
select a.id, g from a left join generate_series(1, a.i) g on g > 4
select a.id, b.id from a left join b on b.id = (select max(id) from b x where x.i = a.i)
select a.id, b.id from a left join b on a.id = b.id and exists (select from c where c.i = a.i + b.i)
select * from (values (1.0), (2.50)) x (n) join (values (1.000), (2.5)) y (n) on x.n = y.n
select * from (values (0::float8), ('nan')) x (f) join (values ('-0'::float8), ('nan')) y (f) on x.f = y.f
select * from (values (interval '1 day')) x (p) join (values (interval '24 hours')) y (p) on x.p = y.p
select count(*), sum(y.id) from big x full join big y on x.id = y.parent
select count(*), count(y.id) from (select id from big where id % 2 = 0 and id % 1 = 0) x left join big y on y.parent = x.id
-- Subqueries and NULL
select id from a where i not in (select i from c)
select id from a where i not in (select i from c where i is not null)
select id from a where i not in (select i from e)
select id, (i, j) in (select i, j from c), (i, j) not in ((1, null), (5, 3)), i > all (select i from c), i < any (select i from e) from a
select id, (i, j) < (5, 3), (i, j) >= (5, 3), (i, j) is null, (i, j) is not null, (i, j) is distinct from (null, 8) from a
select (1, 2) = (select 1, 2), 1 = any ('{1,2}'), 1 = any (null), null::int = any ('{}'), 1 <> all (array[2, null]), 1.5 > all (array[1])
select (select id from a)
select (select id, i from a)
select case when id < 0 then (select id from b) end from a
select id, array(select id from b where b.i = a.i order by id desc), (select count(*) from e where e.id = a.id) from a
select id from a where exists (select from b where b.i = a.i and exists (select from c where c.id = a.id and c.j < b.j))
select id from a where exists (select count(*) from e where e.id = a.id)
select i from a group by i having exists (select from c where c.i = a.i)
select (select n::text) from (values (1.0), (1.00)) s (n)
select id from a order by id limit (select 2) offset (select 1)
select count(x) from (select case (random() < 0.5) when true then 1 when false then 2 end x from b) s
select bool_and(x = x) from (select random() x from b) s where x = x
select 10 / i from (select i from b where i <> 0) s where 10 / i > 2
select a.id from a, b limit -1
-- Aggregates
select count(*), sum(i), min(t), array_agg(i order by i), string_agg(t, ',') from e
select 1 from e having true
select count(*) from e group by ()
select 1, count(*) from e group by 1
select sum(i * 1.0), sum(i * 1.00) from a
select b, sum(10 / i) filter (where i <> 0), count(distinct n), array_agg(distinct v order by v desc), string_agg(t, '-' order by i nulls first, id desc) from b group by b
select count(*) from (values (1.0), (1.00), (null), (null)) s (n) group by n
select array[i, 1], count(*) from a group by 1
select i, i, count(*) from a group by 1, 2
select distinct on (i) i, id, n from b order by i desc, n nulls first, id
select distinct on (i) id from b order by j
select label, count(*), max(id) from big group by 1 order by 3 desc
select count(*) from (select distinct label from big) s
-- Windows
select id, lag(t, i, 'none') over w, lead(n, -2) over w, ntile(7) over w, nth_value(id, 2) over (w rows 2 preceding) from b window w as (order by id)
select i, sum(sum(j)) over (order by i), rank() over (order by count(*)) from b group by i
select id, count(*) over (order by d range between interval '1 day' preceding and '36 hours' following) from b
select id, count(*) over (order by j range between current row and 9223372036854775807 following) from b
select id, count(*) over (order by id rows between current row and 1000000000000 following) from a
select row_number() over (), count(*) over (), rank() over (), cume_dist() over (), percent_rank() over () from a
select id, rank() over (partition by i, i order by i), sum(id) over (partition by 1) from a
select count(*) over (), row_number() over (order by i) from e
select sum(i) over (rows -1 preceding) from a
select ntile(0) over () from a
select id, sum(id) over (partition by parent % 2 order by id) from big
select bool_and(x = y) from (select row_number() over w x, rank() over (order by label) z, count(*) over (w rows unbounded preceding) y from big window w as (order by id % 3)) s where z > 0
select sum(x) over () from (select count(*) over () x from a) s
-- Set operations and WITH
select null union select 1 union select 2.5 order by 1
select '1' union all select 2 order by 1 desc limit 1
select 1 union select 1, 2
select 1 union select t from a
select i from a union select i from b intersect select 1 except select 2
(select id from a order by id limit 2) union all (select id from b order by id desc limit 2) order by id
values (1, 'a'), (null, 'b'), (2.5, null) order by 1 desc
with x as (select random() r) select p.r = q.r from x p, x q
with x as (select random() r) select count(distinct (select r from x where a.id > 0)) from a
with a as (select id + 1 as id from a), y (k) as (select * from a) select * from y join a on k = id
select id, (with x as (select a.i) select p.i + q.i from x p, x q) from a
with recursive r (n) as (select 1 union all select n + 1 from r where n < 50) select sum(n) from r
with recursive r (n) as (select 1 union all select n + 1 from r) select * from r limit 5
with recursive r (n) as (select 1.0 union select n * 1.0 from r) select * from r
with recursive r as (select id, array[id] path from big where id = 20 union all select big.id, path || big.id from big join r on parent = r.id) select * from r order by path
with recursive r as (select 1 n union select c.i + 1 from c, r where c.i <= n) select * from r x, r y
with recursive r (n) as (select 1 union all (select n + 1 from r, a where n < 4 order by id limit 1)) select * from r
with recursive r (n) as (select 1 union all select n + 0.5 from r) select * from r
with recursive r (n) as (select 1 union all select x.n from r x, r y) select * from r
with recursive r (n) as (select * from r) select * from r
-- Set-returning functions
select id, unnest(array[i, 7]), generate_series(1, 3) from a order by id
select generate_series(1, generate_series(1, 3))
select unnest(array[i, 1]) x, count(*) from a group by x
select id, u.* from a, unnest(array[i, 1], array[t]) with ordinality u (x, y, position)
select * from jsonb_each('{"a": 1}'), lower('A') l, generate_series(1, 2) with ordinality
select x, x.value from jsonb_array_elements('[1, 2]') x
select generate_series(1, 1000000000) limit 3
select (array[1, 2, 3])[2:], (array[1, 2, 3])[:1], s.x[2], array[]::int[] from (select array[4, 5] x) s
-- Less common spellings
select (select 1 from b where b.id=a.id), count(*) from a group by (select 1 from b where b.id=a.id)
select distinct (select 1 from b where b.id=a.id) from a order by (select 1 from b where b.id=a.id)
select (a.*) from a
select (a.*, 1)::text from a
select count(a.*), count(distinct (i,j)) from a
select 1 = any (values (1)), exists (values (1)), (values (1))
select nullif(v,'a'), coalesce(v,c), coalesce(c,v), nullif(1,2.5), nullif(i,j), greatest(i,n), case when b then c else t end from a
select 1.5::real in (1.5, 2), 0.1::real in (0.1, 2), 0.1::real in (0.1), 0.1::real = any(array[0.1])
select '{}'::json is distinct from null
select 1.e2, .5, 1e+2, 1.0e-2, 5-.5, 1+-2, 2^3^2, 1|2&3, 1<<2+1, 7#1
select '{"a":[1]}'::jsonb->'a'->-1, '{"a":1}'::jsonb?'a', '{"a":1}'::jsonb-'a', '[1]'::jsonb@>'1', ('{"a":[1]}'::jsonb)['a'][0]
select key, value, text, year, "end", s.end, s.user, match, path, point, line, level, prior, map from (select 1 as key, 1 as value, 1 as text, 1 as year, 1 as end, 1 as user, 1 as match, 1 as path, 1 as point, 1 as line, 1 as level, 1 prior, 1 map) s
select date "x", text "y", extract, trim, convert, exists from (select 1 date, 1 text, 1 extract, 1 trim, 1 convert, 1 as exists) s
select 1, view, cluster, format, settings, exclude, explain, start from (select 1 as view, 1 as cluster, 1 as format, 1 as settings, 1 as exclude, 1 as explain, 1 as start) s
select id from a where id = any(array(select i from c)) 
select id from a where id = any((select array_agg(i) from c)::int[])
select sum(i) over (order by id rows between 3 following and 1 following), first_value(i) over (order by id rows between 1 preceding and 3 preceding), count(*) over (order by i groups between 2 following and 1 following), count(*) over (order by i range between 1 preceding and 3 preceding), id from a
-- Changes
create table m (id int primary key, x int default 7, y varchar(3), z int generated always as identity)
insert into m select id, '1', null from a order by id returning *
insert into m (id, z) values (20, 1)
insert into m (id, z) overriding system value values (20, 1) returning z
insert into m (id, y) values (21, 'long')
insert into m (id, x) values (21, true)
insert into m (id, id) values (1, 1)
insert into m as o values (1, default), (30, (select max(id) from m)) on conflict (id) do update set x = o.x + excluded.x where o.id < 5 returning id, x
insert into m values (1) on conflict (id) do update set x = x + 1
with s as (select 40 k) insert into m select k from s on conflict do nothing returning id
update m set x = a.i, y = a.v from a where a.id = m.id + 1 returning m.id, x, a.t
update m set x = x + 1 from c where c.id = m.id
update m set (x, y) = (select i, v from b where b.id = m.x) where id in (select i from a) returning id, x, y
update m set (x, y) = (default, 'q') where not exists (select from a where a.id = m.id) returning id, x, y
update m set x = (select sum(x) from m o where o.id <= m.id) returning id, x
update m set x = 0 where id in (select id from m order by id limit 2 for update skip locked) returning id
with s as (select 3 k) delete from m using s, a where m.id = k and a.id = k returning m.id, a.t
select m.id from m join a using (id) join b using (id) order by 1 limit 2 for no key update of m, a, b nowait
select m.id from m left join a using (id) for update
select id, x, y from m
-- Clauses after parentheses belong to the query inside
(select id from a) order by i, id
((select id from a limit 3) offset 1) order by id desc
(with s as (select * from a) select i from s group by i) order by max(id)
(select id from a order by id) limit 2 for update
(select id from a order by i) order by id
(select id from a limit 2) limit 1
-- Functions without parentheses in FROM
select "current_date" = current_date, u = user, n from current_date, user u, localtimestamp with ordinality t (t, n)
select * from current_schema
select * from "current_date"
select count(v), min(v::text) from (select pg_sleep(0) v from a offset 0) s
select distinct i in (select j from b) from a order by i in (select j from b)
select i > all (select j from b), count(*) from a group by i > all (select j from b)
select sum(i) in (select j from b) from a where sum(i) in (select j from b)
select g as x, g as y from generate_series(1, 3) g group by x, rollup (y)
select g as x, g as y, count(*) from generate_series(1, 3) g group by rollup (y), x
select g, g, count(*) from generate_series(1, 3) g group by 2
select trim_scale(variance(a) * 1e1000) from (values (0), (3e-500), (-3e-500), (4e-500 - 1e-16383), (-4e-500 + 1e-16383)) v (a)
select '15:36:39 America/New_York'::time
select '2003-07-07 15:36:39 America/New_York'::time, '15:36:39 Etc/UTC'::time, '15:36:39 PST'::time
create domain positive as int check (value > 0); create table counted (n positive, m int); insert into counted values (1, 1)
select pg_typeof(n)::text, pg_typeof(n + 1), pg_typeof(m::positive)::text, pg_typeof(coalesce(n, n))::text, pg_typeof(coalesce(n, m)) from counted
