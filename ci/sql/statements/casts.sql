-- Through text, as JDBC's users define them.
create type mood as enum ('sad', 'glad'); create table t (m mood, j jsonb, n int); insert into t (m) values ('sad'::varchar);
create cast (varchar as mood) with inout as implicit; create cast (varchar as jsonb) with inout as assignment; create cast (varchar as mood) with inout;
insert into t values ('sad'::varchar, '{"a": 1}'::varchar, 1); insert into t (m) values ('bad'::varchar); update t set m = lower('GLAD')::varchar returning *;
create cast (int as bigint) with inout; create cast (mood as mood) with inout; create cast (int as anyarray) with inout;

-- With a function.
create type pair as (a int, b int); create function total(pair) returns int language sql immutable as 'select $1.a + $1.b';
create cast (pair as text) with function total(pair); create cast (mood as int) with function total(pair); create cast (pair as int) with function nosuch(pair);
select (1, 2)::pair::int; create cast (pair as int) with function total(pair); select (1, 2)::pair::int, null::pair::int; insert into t (n) values ((1, 2)::pair);
create function is_glad(mood) returns bool language sql as $$select $1 = 'glad'$$; create cast (mood as bool) with function is_glad(mood) as assignment;
select n from t where m; create view glad as select n from t where m; table glad;
select castsource::regtype, casttarget::regtype, castfunc::regproc, castcontext, castmethod from pg_cast where oid > 16383;
comment on cast (pair as int) is 'Sum'; select obj_description(oid, 'pg_cast') from pg_cast where castsource = 'pair'::regtype;

-- Dependencies and privileges.
create table pairs (p pair); insert into pairs values ((3, 4)); create view totals as select p::int as n from pairs; table totals;
drop function total; drop function total cascade; table totals; drop cast (pair as int); drop cast if exists (pair as int);
ann: create cast (text as uuid) with inout as implicit; drop cast (varchar as mood); select 'sad'::varchar::mood;
drop cast (varchar as jsonb); insert into t (j) values ('1'::varchar); drop type mood cascade; select count(*) from pg_cast where oid > 16383;

-- An index prints a cast in parentheses, even if a function implements it.
create function first(pair) returns int language sql immutable as 'select $1.a';
create cast (pair as int) with function first(pair); create table keyed (p pair, n int); create index on keyed ((p::int), (n::bit(4)));
select regexp_replace(indexdef, '.*btree', '') from pg_indexes where tablename = 'keyed';

-- A new cast does not change the definitions that were made without it.
create view before as select p::text as shown from pairs; alter table pairs add constraint plain check (p::text <> 'pair');
create function shown(pair) returns text language sql as $$select 'pair'$$; create cast (pair as text) with function shown(pair);
create view after as select p::text as shown from pairs; select * from before, after; insert into pairs values ((5, 6)) returning p::text;
