-- Enums
create type mood as enum ('low', 'high'); create type mood as enum (); select 'mid'::mood;
create table m (id int primary key, mood mood unique, moods mood[]); insert into m values (1, 'high', '{low,high}'), (2, 'low', null);
alter type mood add value 'mid' before 'high'; alter type mood add value if not exists 'mid'; insert into m values (3, 'mid');
select id, mood from m order by mood; select max(mood), min(mood) from m; select id from m where mood > 'low' and mood <> all (moods);
alter type mood rename value 'low' to 'calm'; table m; select enum_range(null::mood), enum_first(null::mood), to_json('mid'::mood);
create view calm as select id from m where mood = 'calm'; alter type mood rename value 'calm' to 'quiet'; table calm;
select pg_get_viewdef('calm'); drop type mood; drop type mood cascade; table m; table calm;
-- Domains
create domain positive as int not null default 1 check (value > 0); create domain small as positive check (value < 10);
select 0::positive; select 10::small; select null::small; select 5::small + 1; create table d (a small, b positive default null);
insert into d (a) values (1); insert into d (b) values (2) returning *; insert into d values (0, 1); update d set a = a + 9;
alter domain positive add constraint even check (value % 2 = 0); alter domain positive add constraint odd check (value % 2 = 1) not valid;
insert into d values (2, 1); alter domain positive validate constraint odd; alter domain positive drop constraint odd;
alter domain positive drop not null; alter domain positive set default 4; insert into d (a) values (default) returning *; drop domain positive;
select domain_name from information_schema.columns where table_name = 'd';
select * from json_populate_record(null::d, '{"a": 11}');
-- Composite types
create type point2 as (x int, y numeric(3, 1)); create table c (id int, p point2, ps point2[]); select '(1)'::point2;
insert into c values (1, (1, 2.26), array[(3, 4)::point2]), (2, '(,1)', '{"(5,6)"}'); insert into c (id, p.x) values (3, 7);
update c set p.y = (p).x + 1, ps[1].x = 9; select id, (p).*, ps, p is null, to_json(p) from c; select c from c order by p;
alter type point2 add attribute z text; alter type point2 drop attribute x; table c; drop type point2;
-- Arrays
select '{{1,2},{3,4}}'::int[] as a, array_dims('[0:1]={1,2}'::int[]), ('{{1,2},{3,4}}'::int[])[2][1], ('{{1,2},{3,4}}'::int[])[:1][2:];
select '{{1},{2,3}}'::int[]; select array[[1, 2]] || array[3, 4], array_fill(0, '{2,2}'), array_agg(array[n]) from generate_series(1, 2) n;
create table a (v int[]); insert into a values ('{1}'); update a set v[3] = 3, v[-1] = 0 returning *; update a set v[0:1] = '{7,8}' returning *;
-- Ranges, addresses and bits
select '[1,3]'::int4range, numrange(1, 2, '(]') * '[1.5,)', daterange('2020-01-01', null) @> date '2021-01-01', isempty('[1,1)'::int8range);
select '[3,1]'::int4range; select int4range(1, 2) + int4range(3, 4); select lower(r), upper_inf(r), r -|- '(,1)' from int4range(1, null) r;
select '10.1.2.3/8'::inet << '10.0.0.0/7', network('10.1.2.3/8'), '::ffff:1.2.3.4'::inet + 1, host('1.2.3.4/8'); select '10.1.2.3/8'::cidr;
select B'101' | B'011', ~X'A', B'1' || B'0', B'110' << 1, 5::bit(4), (-1)::bit(3), 'xff'::bit(8)::int, B'101'::bit(2), length(B'101');
select ('x' || md5('a'))::bit(64)::bigint; select B'1' & B'10'; select '12'::bit(2); create table b (f bit(2), v varbit(3));
insert into b values ('1', '1'); insert into b values ('10', '1111'); insert into b values ('10', '11'), ('01', ''); select * from b order by v;
-- Text search
select to_tsvector('english', 'The dogs were running, 3 well-fed ones') as v, websearch_to_tsquery('english', '"big dog" or cat -mouse');
select to_tsvector('english', 'big dogs run') @@ to_tsquery('english', 'big <-> dog & !cat'), ts_rank(to_tsvector('a dog'), to_tsquery('dog'));
select ts_headline('english', 'Big dogs bark, and dogs run.', to_tsquery('dog'), 'StartSel=[, StopSel=]'); select to_tsquery('a &');
-- Extensions
select 'a'::citext; select digest('a', 'md5'); create extension citext; create extension hstore; create extension pgcrypto;
create extension pg_trgm; create extension "uuid-ossp"; create extension citext; create extension if not exists plpgsql;
create table e (name citext primary key, pairs hstore); insert into e values ('Ann', 'b=>NULL, a=>"x \"y\"", a=>2'); insert into e values ('ANN');
select *, name like 'a%', pairs -> 'a', pairs ? 'b', pairs - 'a'::text, pairs || 'b=>1', akeys(pairs), to_json(pairs) from e where name = 'ann';
create table h (h hstore); insert into h values ('a=>1, b=>2'), (null); update h set h['a'] = 'x', h['c'] = null returning h; update h set h[null] = 'y';
select each(pairs), pairs @> 'b=>NULL', hstore(array['k'], array['v']), hstore(row(1, null)), pairs::jsonb from e;
select digest('a', 'sha1'), hmac('a', 'k', 'sha256'), crypt('a', crypt('a', gen_salt('bf', 4))) like '$2a$04$%', length(gen_random_bytes(3));
select similarity('word', 'words'), 'word' % 'words', show_trgm('ab'), uuid_generate_v5(uuid_ns_dns(), 'example.org');
drop extension citext; drop extension citext cascade; table e; select extname from pg_extension;
select to_char(timestamptz '2020-01-01 00:00+05:30', 'TZH:TZM'), 'a'::information_schema.sql_identifier::text;
select pg_relation_is_updatable('b'::regclass, true), pg_index_column_has_property('m_pkey'::regclass, 1, 'nulls_last');
select typname from pg_class join pg_type on pg_type.oid = reltype where relname = 'pg_class';
-- Some drivers choose their codecs by these names.
create type shade as enum ('dark'); create domain any_shade as shade; create domain tally as int;
select typname, typcategory, typinput::text, typoutput::text, typreceive::text, typsend::text from pg_type where typname in ('shade', 'any_shade', 'tally') order by 1;
