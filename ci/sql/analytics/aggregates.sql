-- Percentiles and modes.
select g, percentile_cont(g / 20.0) within group (order by i), percentile_disc(g / 20.0) within group (order by d desc), percentile_cont(g / 20.0) within group (order by iv) from m, generate_series(0, 20) g group by g
select percentile_cont(0.5) within group (order by n), percentile_cont(0.3) within group (order by r), percentile_cont(0.7) within group (order by tm) from m
select percentile_cont(array[[0.1, null], [1, 0]]) within group (order by f), percentile_disc('[2:3]={0.9,0.1}'::float8[]) within group (order by t) from m
select percentile_cont('{}'::float8[]) within group (order by f), percentile_disc(null::float8[]) within group (order by t), percentile_cont(null::float8) within group (order by f) from m
select percentile_cont(array[0, 0.1, 0.5, 0.6, 0.75, 1]) within group (order by f) from extremes where id <> 4
select percentile_cont(0.5) within group (order by i), percentile_disc(array[0.5]) within group (order by i), mode() within group (order by t) from nothing
select percentile_cont(0.5) within group (order by j), percentile_disc(array[0.5]) within group (order by j), mode() within group (order by j) from extremes where j is null
select percentile_disc(0.5) within group (order by array[p, i]), (mode() within group (order by row(p, b)))::text from m
select mode() within group (order by p), mode() within group (order by p desc), pg_catalog.mode() within group (order by b) filter (where i > 0) from m
select percentile_disc((select 0.5)) within group (order by j), percentile_cont(0.999) within group (order by j) from long
select p, rank() over (order by percentile_cont(0.5) within group (order by f)) from m group by p having mode() within group (order by s) >= 0
-- Hypothetical rows.
select g, rank(g) within group (order by i), dense_rank(g) within group (order by i desc), percent_rank(g) within group (order by i nulls first), cume_dist(g) within group (order by i desc nulls last) from m, unnest(array[-9, -8, 0, 8, 9, null]) g group by g
select rank(1) within group (order by i), dense_rank(1) within group (order by i), percent_rank(1) within group (order by i), cume_dist(1) within group (order by i) from nothing
select rank('3') within group (order by i), rank(3) within group (order by n), rank('a') within group (order by 'b'), dense_rank(2, '2020-02-15') within group (order by p, d) from m
-- Statistics.
select p, corr(f, i), covar_pop(f, i), covar_samp(f, i), regr_count(f, i), regr_avgx(f, i), regr_avgy(f, i), regr_sxx(f, i), regr_syy(f, i), regr_sxy(f, i), regr_slope(f, i), regr_intercept(f, i), regr_r2(f, i) from (select * from m order by id) m group by p
select id, corr(f, id), covar_pop(f, id), covar_samp(f, id), regr_sxx(f, id), regr_syy(f, id), regr_slope(f, id), regr_r2(f, id) from extremes group by id
select corr(1, id), regr_r2(1, id), regr_slope(1, id), corr(id, 1), regr_r2(id, 1), regr_intercept(id, 1) from m
select corr(f, i), regr_count(f, i), covar_pop(f, i), regr_avgx(f, i) from nothing
select regr_sxx(id, f), regr_syy(id, f), regr_sxy(id, f), regr_avgx(id, f) from extremes where id in (3, 4, 6)
select regr_sxx(id, f) from extremes where id in (2, 5)
select variance(s), var_pop(i), var_samp(j), stddev(n), stddev_pop(r), stddev_samp(f), stddev_pop(j) from m
select id, variance(n), var_pop(n), stddev_pop(f), stddev(j), var_pop(j) from extremes group by id
select variance(n), stddev_pop(n) from extremes where id in (3, 6)
select round(corr(f, j) over (order by id rows 300 preceding)::numeric, 9), round(var_samp(f) over (order by id rows 300 preceding)::numeric, 9) from long where id < 900
-- Errors.
select percentile_cont(1.1) within group (order by i) from m
select percentile_disc(array[0.5, -0.1]) within group (order by i) from m
select percentile_disc('nan'::float8) within group (order by i) from m
select percentile_cont(f) within group (order by i) from m
select percentile_cont(0.5) within group (order by t) from m
select percentile_cont(0.5) within group (order by i, j) from m
select percentile_cont() within group (order by i, j) from m
select percentile_cont(0.5, i) from m
select percentile_cont(0.5) from m
select percentile_cont(0.5) within group (order by i) over () from m
select percentile_cont(avg(f)) within group (order by i) from m
select percentile_disc(array[0.5]) within group (order by array[i]) from m
select mode() within group (order by to_json(i)) from m
select mode(i) from m
select mode() within group (order by sum(i)) from m
select public.mode() within group (order by i) from m
select sum() within group (order by i) from m
select abs() within group (order by i) from m
select rank(1) from m
select rank(1) over () from m
select rank() within group (order by i) from m
select rank(1, 2) within group (order by i) from m
select rank(t) within group (order by i) from m group by t
select rank('x') within group (order by i) from m
select rank(i) within group (order by i) from m
select id from m where mode() within group (order by i) = 1
