-- Extreme keys and offsets.
select id, array_agg(id) over (order by j, id rows between 9223372036854775807 preceding and 9223372036854775807 following) from extremes
select id, sum(id) over (order by j groups between 9223372036854775807 following and 9223372036854775807 following) from extremes
select id, sum(id) over (order by j range between 9223372036854775807 preceding and 1 following), sum(id) over (order by j desc range between 1 preceding and 9223372036854775807 following) from extremes
select id, sum(id) over (order by f range between 1e308 preceding and 1e308 following), sum(id) over (order by f range between 'inf' preceding and 'inf' following) from extremes
select id, sum(id) over (order by f range between 'inf' preceding and 'inf' preceding), sum(id) over (order by f range between 'inf' following and 'inf' following) from extremes
select id, sum(id) over (order by f desc range between 'inf' preceding and 'inf' preceding), sum(id) over (order by f desc nulls last range between 'inf' following and 'inf' following) from extremes
select id, sum(id) over (order by n range between 1.5 preceding and 0 following), sum(id) over (order by n range between 'inf' preceding and 'inf' following) from extremes
select id, sum(id) over (order by n range between 'inf' preceding and 'inf' preceding), sum(id) over (order by n desc range between 'inf' following and 'inf' following) from extremes
select id, sum(id) over (order by d range between '1 month' preceding and '1 month' following), sum(id) over (order by ts desc range '1 month' preceding) from extremes
select id, sum(id) over (order by tm range between '1 second' preceding and '13 hours' following), sum(id) over (order by tm range '-1 day 1 minute' preceding) from extremes
select id, sum(id) over (order by ts range between current row and '300000 years' following) from extremes
select id, sum(id) over (order by i range (select 2) preceding), sum(id) over (order by id rows (select max(p) from m) preceding) from m
select g, (select max(s) from (select sum(id) over (order by id rows g preceding) s from m) x) from generate_series(0, 3) g
-- Invalid frames.
select sum(id) over (order by i range -1 preceding) from m
select sum(id) over (order by i range -1 preceding) from nothing
select sum(id) over (order by i rows between current row and -1 following) from nothing
select sum(id) over (order by i groups null preceding) from m
select sum(id) over (order by f range 'nan' preceding) from m
select sum(id) over (order by n range 'nan' preceding) from m
select sum(id) over (order by n range -0.1 preceding) from m
select sum(id) over (order by ts range '-1 month 29 days' preceding) from m
select sum(id) over (order by tm range '-1 second' preceding) from m
select sum(id) over (order by t range 1 preceding) from m
select sum(id) over (order by i range 1.5 preceding) from m
select sum(id) over (order by n range 1.5::float8 preceding) from m
select sum(id) over (order by d range 1 preceding) from m
select sum(id) over (order by i, j range 1 preceding) from m
select sum(id) over (groups 1 preceding) from m
select sum(id) over (order by i rows i preceding) from m
select nth_value(id, 0) over () from m
-- Exclusion.
select id, sum(id) over (rows between unbounded preceding and unbounded following exclude current row), count(*) over (range current row exclude ties), count(*) over (range current row exclude group) from m
select id, sum(i) over (w rows 2 preceding exclude no others), sum(i) over (w rows 2 preceding exclude current row), rank() over (w rows 2 preceding exclude group) from m window w as (order by id)
select id, digits(s) over (order by id rows between 2 preceding and 1 following exclude current row), digits(s) over (order by id rows between 2 preceding and 1 preceding) from m
select id, sum(100 / i) filter (where i <> 0) over (order by id rows 3 preceding) from m
-- Partitions and frames that span batches.
select id, sum(j) over w, min(j) over w, max(t) over w, avg(j) over w, count(j) over w, sum(f) over w from long window w as (partition by p order by id rows between 200 preceding and 50 following exclude current row)
select id, sum(j) over w, first_value(i) over w, last_value(i) over w, bit_xor(j) over w from long window w as (order by i groups between 160 following and 170 following)
select id, sum(j) over w, count(*) over w from long window w as (order by i desc range between 200 preceding and 1 preceding exclude ties)
select id, lag(t) over w, lead(t) over w, lead(id, 1100) over w, lag(id, j, -1) over w, ntile(7) over w, sum(j) over w from long window w as (partition by p order by id)
select id, rank() over w, dense_rank() over w, percent_rank() over w, cume_dist() over w, sum(f) over w from long window w as (order by i)
select id, md5(string_agg(repeat(t, 200), '') over (order by id rows 5 preceding)) from long where id < 700
