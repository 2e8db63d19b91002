-- Each type is placed as in PostgreSQL, whose dumps load the partitions directly.
create extension if not exists citext; create extension if not exists hstore; create type pair as (a int, b numeric);
create function placed(key_type text, key text) returns text language plpgsql as $$ declare result text\; begin
  execute format('create table hashed (n int, k %s) partition by hash (k)', key_type)\;
  for r in 0..6 loop execute format('create table hashed_%s partition of hashed for values with (modulus 7, remainder
  %s)', r, r)\; end loop\;
  execute format('insert into hashed select n, %s from generate_series(1, 20) n', key)\;
  select string_agg(right(tableoid::regclass::text, 1), '' order by n) || count(*) filter (where exists (select from
  hashed o where o.k = h.k))
    into result from hashed h\;
  drop table hashed\; return result\; end $$;
select placed('numeric', $$(n - 10) * 1234.5 / 10 ^ (n % 7)$$);
select placed('float8', $$(n - 10) / 4.0$$);
select placed('float4', $$(n - 10) / 3.0$$);
select placed('interval', $$n * interval '1 mon -1 hour'$$);
select placed('timetz', $$timetz '01:00+02' + n * interval '1 hour'$$);
select placed('inet', $$'10.0.0.0/8'::inet + n$$);
select placed('macaddr', $$('08002b0102' || 10 + n)::macaddr$$);
select placed('oid', $$n::bigint * 200000000$$);
select placed('"char"', $$chr(64 + n)$$);
select placed('int[]', $$array[n, null, 3]$$);
select placed('text[]', $$array[n::text]$$);
select placed('int4range', $$int4range(nullif(n % 3, 0), n + 2)$$);
select placed('numrange', $$numrange(1, n, '(]')$$);
select placed('int4multirange', $$int4multirange(int4range(0, n), int4range(50, 60))$$);
select placed('jsonb', $$case n % 4 when 0 then to_jsonb(n) when 1 then jsonb_build_object('a', n, 'b', array[true, null])
  when 2 then '[]' else to_jsonb(array[n::text]) end$$);
select placed('citext', $$'Ab' || n$$);
select placed('hstore', $$hstore(array['a', n::text, 'bb', null])$$);
select placed('pair', $$row(n, n / 2.0)::pair$$);
select placed('bigint', $$n * 10000000000$$);
