-- Values and operators. A range of integers is continuous unless it is built in.
create type span as range (subtype = int); create type hours as range (subtype = time); create type versions as range (subtype = int[]);
create type floats as range (subtype = float8, subtype_diff = float8mi); create type ids as range (subtype = uuid); create type span as range (subtype = int);
create type bad as range (subtype = json); create type bad as range (subtype = record); create type bad as range (nosuch = int);
select '(1,2)'::span, span(1, 5, '[]'), span(null, 2), 'empty'::span, floats(1, 2.5), versions('{1,2}', '{2}'), array[hours('9:00', '17:00')]::text;
select span(2, 1); select span(1.5, 2); select span(1, 2, 'x'); select '[1,'::span; select span(1, 2) = int4range(1, 2); select span(1, 2) && int4range(1, 2);
select span(1, 5) * span(3, 9), span(1, 5) + '[5,6]', span(1, 5) - span(3, 9), span(1, 5) @> 4, span(1, 2, '[]') -|- span(3, 4), upper(span(1, 5, '[]'));
select pg_typeof(lower(hours('9:00', null))), pg_typeof(range_merge(floats(1, 2), floats(3, 4))), versions('{1}', '{2}') @> '{1,9}'::int[];
select typtype, typcategory, rngsubtype::regtype from pg_type join pg_range on rngtypid = oid where typname in ('hours', 'versions');

-- Tables, indexes and constraints.
create table slot (id int primary key, s span default span(0, 1), f floats, exclude using gist (s with &&)); create index on slot using gist (f);
insert into slot select n, span(n, n + 1, '()'), floats(n / 4.0 - 3, n / 4.0 - 2) from generate_series(1, 30) n; insert into slot values (31, '[4,4]');
insert into slot values (32, '[4,5)'); insert into slot (id) values (33); set enable_seqscan = off; select id from slot where s && '[7,8]';
select id from slot where f @> -0.5::float8; select id from slot where f <@ '[-1,0.5]'; select id from slot where s -|- '[9,9]'; reset enable_seqscan;
select s, count(*) from slot where id > 28 group by s order by s desc; select a.id from slot a join slot b using (f) where b.id = 3;
create table block (r ids, exclude using gist (r with &&)); insert into block values (ids('00000000-0000-0000-0000-000000000001', '00000000-0000-0000-0000-000000000005'));
insert into block values (ids('00000000-0000-0000-0000-000000000005', null)); insert into block values (ids(null, '00000000-0000-0000-0000-000000000002'));

-- Dependencies.
create view wide as select id, span(id, 99) as s from slot where id < 3; alter type span rename to stretch; table wide; insert into slot (id) values (34);
drop type stretch; drop type stretch cascade; select * from slot where id = 1; table wide;
