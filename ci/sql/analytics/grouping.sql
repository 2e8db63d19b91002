-- Empty input, and empty and repeated sets.
select p, count(*), count(i), sum(1), array_agg(coalesce(i, 0)), digits(i), json_agg(i), regr_count(1, 1), rank(1) within group (order by i) from nothing group by rollup (p)
select count(*) from nothing group by grouping sets ((), (), (p))
select count(*), count(1), array_agg(1) from extremes group by grouping sets ((), ())
select from m group by grouping sets ((), p)
select 1 from nothing group by ()
select 1 from nothing group by distinct grouping sets ((), ())
select p, count(*) from nothing group by grouping sets (p, (p, i))
select p, count(*) from m group by p, rollup (p), p
select p, b, count(*) from m group by distinct p, rollup (p, b), cube (b)
select count(*) from m group by rollup (p) having false
select count(*) from m where false group by cube (p, b) having count(*) = 0
-- Keys.
select p + 1 as next, b, count(*) from m group by rollup (next, 2) order by 1, 2, 3
select 1 as one, 1 as other, 'x' as word, count(*) from m group by grouping sets (one, word)
select 'x'::text, grouping('x'::text), count(*) from m group by rollup ('x'::text)
select p, x, x is null from (select p, 'x'::text as x from m) s group by grouping sets (p, x)
select p, sum(p), p is null, coalesce(p, -1), (select count(*) from m x where x.p = m.p) from m group by rollup (p)
select row(p, b)::text, count(*) from m group by rollup (row(p, b))
select generate_series(1, p) g, count(*) from m group by rollup (g)
select id, t, count(*) from m group by id, rollup (p)
select id, t, count(*) from m group by rollup (id)
select p, sum(100 / i) filter (where i <> 0), count(distinct b) from m group by rollup (p)
select f, count(*) from extremes where id <> 3 group by rollup (f)
select p, count(*) from m left join nothing using (p) group by cube (p)
select i % 5, p, count(*), sum(j), max(t) from long group by cube (1, 2)
-- Around the aggregation.
select * from (select p, count(*) from m group by rollup (p)) s where p is null
select * from (select p, b, count(*) from m group by p, rollup (b)) s where p = 1
select p, b, count(*), rank() over (partition by grouping(p, b) order by count(*)) from m group by cube (p, b)
select distinct p, grouping(p) from m group by cube (p, b) order by grouping(p), p
select g, s.* from generate_series(0, 3) g, lateral (select b, sum(g + i), count(*) from m where p = g group by rollup (b)) s
select g, (select count(*) from (select g from m group by rollup (g, p)) s where s.g is null) from generate_series(1, 2) g
select p, grouping(p), grouping(p, p) from m group by p
select p, percentile_disc(p / 4.0) within group (order by i), rank(p) within group (order by s) from m group by rollup (p)
select count(*), max(n) from (select count(*) n from extremes group by cube (id, j, n, f, d, tm, ts, id + 1)) s
-- Errors.
select grouping(p) from m
select grouping(i) from m group by rollup (p)
select grouping(t) from m group by id
select grouping(p + 1) from m group by rollup (p)
select grouping(sum(p)) from m group by p
select sum(grouping(p)) from m group by p
select p from m where grouping(p) = 0 group by p
select grouping(p) from m group by p, 1
select i from m group by rollup (p)
select p from m group by rollup (count(*))
select p from m group by rollup (2)
select 1 from m group by rollup (to_json(p))
select 1 from m group by cube (id, p, s, i, j, n, r, f, t, b, d, tm, ts)
select 1 from m group by cube (id, p, s, i, j, n, r), cube (f, t, b, d, tm, ts)
select grouping(p, p, p, p, p, p, p, p, p, p, p, p, p, p, p, p, p, p, p, p, p, p, p, p, p, p, p, p, p, p, p) from m group by rollup (p)
select grouping(p, p, p, p, p, p, p, p, p, p, p, p, p, p, p, p, p, p, p, p, p, p, p, p, p, p, p, p, p, p, p, p) from m group by p
select p from m group by rollup (p) for update
select coalesce(current_date::text, 'total') = 'total' from m group by rollup (current_date)
select count(*) from m group by rollup (current_date) having current_date is null
select p, p from m group by grouping sets ((p), (1))
