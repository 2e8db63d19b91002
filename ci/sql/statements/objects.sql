-- User-defined operators.
create type mood as enum ('sad', 'glad'); create table op (id int primary key, m mood, t varchar);
insert into op values (1, 'sad', 'a'), (12, 'glad', 'ab');
create function as_text_like(anynonarray, text) returns bool language sql immutable as 'select $1::text like $2';
create function doubled(int) returns int language sql immutable as 'select 2 * $1';
create operator ~~ (leftarg = anynonarray, rightarg = text, procedure = as_text_like);
create operator ## (rightarg = int, function = doubled); create operator ## (rightarg = int, function = doubled);
create operator ### (rightarg = text, function = doubled); create operator ### (leftarg = int, function = doubled);
select id, m like 'g%', id like '1_', t like 'a_', ## id, operator(public.##) 2 from op order by 1;
create view op_view as select ## id as twice from op where m like 's%'; create index on op ((## id));
set search_path = pg_catalog; table public.op_view; select ## 1; reset search_path;
select oprname, oprkind, oprleft::regtype, oprright::regtype, oprresult::regtype, oprcode from pg_operator where oprnamespace <> 11;
ann: drop operator ## (none, int); select ## 4;
comment on operator ## (none, int) is 'Twice'; select obj_description(oid, 'pg_operator') from pg_operator where oprcode = 'doubled'::regproc;
drop view op_view; drop function as_text_like; drop function as_text_like cascade; select m like 'g%' from op;
drop operator if exists ## (int, int); drop operator ## (int, int); drop table op; drop operator ## (none, int); select ## 1;

-- The body of a simple SQL function decides whether it is immutable.
create table crate (name text); create function canonical(text) returns text language sql as $$select replace(lower($1), '-', '_')$$;
create function named(word text) returns text language sql stable as $$select canonical(word) || '$1'$$;
create function unstable(text) returns text language sql as 'select $1 || now()';
create function looked_up(text) returns text language sql as 'select max(name) from crate';
create unique index on crate (canonical(name)); create index on crate (named(name));
create index on crate (unstable(name)); create index on crate (looked_up(name)); create index on crate (canonical(name || now()));
insert into crate values ('A-b'); insert into crate values ('a_B');

-- Objects inside CREATE SCHEMA.
create schema filled authorization ann create view v as select * from t create index on t (a) create table t (a serial)
  grant select on v to public;
select relname, relowner::regrole = 'ann'::regrole from pg_class where relnamespace = 'filled'::regnamespace; show search_path;
create schema wrong create table public.t (a int); create schema wrong create temp table t (a int);
create schema wrong create table t (a nothing); show search_path; select to_regnamespace('wrong'), current_user = session_user;

-- Referential actions with a column list.
create table owner (tenant int, id int, primary key (tenant, id)); insert into owner values (1, 1), (1, 2), (1, 0);
create table pet (tenant int not null, a int, b int default 0, foreign key (tenant, a) references owner on delete set null (a),
  foreign key (tenant, b) references owner on delete set default (b));
alter table pet add foreign key (tenant, a) references owner on delete set null (b);
insert into pet values (1, 1, 2); delete from owner where id > 0; table pet;
select pg_get_constraintdef(oid), confdelsetcols from pg_constraint where conrelid = 'pet'::regclass;
alter table pet alter constraint pet_tenant_a_fkey deferrable initially deferred;
begin; insert into pet values (1, 7, 0); commit;

-- Built-in trigger functions.
create table doc (n numeric, config regconfig, body text, words tsvector);
create trigger a before insert or update on doc for each row execute function tsvector_update_trigger_column(words, config, body);
create trigger z before update on doc for each row execute function suppress_redundant_updates_trigger();
insert into doc values (1, 'english', 'the wheels'), (2, 'simple', 'the wheels'); insert into doc values (3, null, ''); table doc;
update doc set n = 1; update doc set n = 1.0; update doc set n = 1.0;

-- Clauses of queries.
create table score (points int); insert into score values (1), (2), (2), (2), (3), (null), (null);
select points from score order by points fetch first 2 rows with ties; select points from score order by 1 desc fetch first row with ties;
select points from score order by points offset 2 fetch first 1 row with ties;
select points from score order by points offset 2 fetch first 0 rows with ties;
select points from score order by points fetch first -1 rows with ties; select 1 from score order by points fetch first (null + 1) rows with ties;
create view best as select points from score order by points fetch first 2 rows with ties; table best;
select from score union select from score; select from score except all select; select from score intersect all select from best;

-- Functions.
select setseed(0.25); select random(), random(); select setseed(-1); select random(); select setseed(2);
select int4send(1), float4send(1.5), uuid_send('00000000-0000-0000-0000-000000000001'), jsonb_delete('{"a": 1}', 'a');
select p, f, regexp_match('a+(b)*d|aa{2}\', '(?' || f || ')' || p)::text from unnest('{b,e}'::text[]) f,
  unnest(array['a+', '\(a\)\1', 'a\{2\}', 'a{2}', '\d', '(b)', 'd|a', '[\]$', '\<d', '^a', '[]a[:digit:]]*']) p where f = 'b' or p !~ '1';
select regexp_match('(a)', '(a)', 'b'), regexp_match('(a)', '(a)', 'e');
ann: select has_parameter_privilege('work_mem', 'set'), has_parameter_privilege('session_replication_role', 'set, alter system');
create extension fuzzystrmatch;
select a, b, levenshtein(a, b), levenshtein(a, b, 2, 3, 4), least(levenshtein_less_equal(a, b, 2), 3), soundex(a), difference(a, b),
  dmetaphone(a), dmetaphone_alt(a) from unnest('{Anne,Andrew,Margaret,Tymczak,Schmidt,Thompson,gumbo,"",x-1}'::text[]) a,
  unnest('{Ann,""}'::text[]) b;
select levenshtein('é', 'e'); select levenshtein(repeat('a', 256), 'a');

-- Foreign keys between padded and other strings.
create table country (code char(3) primary key, name varchar unique); insert into country values ('de', 'x'), ('fr', 'y '), ('it', 'y');
create table city (code varchar references country on update cascade, name char(4) references country (name) on delete cascade);
create index on city (code); create index on city (name); insert into city values ('de ', 'x'), ('de', 'y'), ('it', null);
insert into city values ('es', null); insert into city values (null, 'z'); delete from country where code = 'fr';
update country set code = 'at' where code = 'de'; delete from country where code = 'it'; select code || '|', name from city;
delete from city where code = 'it'; delete from country where code = 'it'; select code || '|', name from city;
alter table city add foreign key (name) references country (name); alter table city add foreign key (code) references country (name);

-- EXPLAIN in a routine.
create function estimated(query text) returns bool language plpgsql as $$declare plan json\; begin
  execute 'explain (format json) ' || query into plan\; return (plan -> 0 -> 'Plan' ->> 'Plan Rows')::numeric >= 0\; end$$;
select estimated('select * from city'), estimated('delete from city'); select count(*) from city;

-- Aggregates name operators by their functions.
create aggregate merged(jsonb) (sfunc = jsonb_concat, stype = jsonb, initcond = '{}'); create aggregate product(numeric) (sfunc = numeric_mul, stype = numeric);
select merged(jsonb_build_object(n, n)), product(n), textcat('a', 'b'), int4mi(1, 2), tsquery_and('a', 'b') from generate_series(1, 4) n; select int4pl(2147483647, 1);

-- Joining text to a value is as immutable as the value's text.
create table label (n int, at timestamptz, name text generated always as (n || ' s') stored); create index label_key on label (('#' || n));
create index on label ((at || '')); insert into label values (2); table label; alter index label_key alter column 1 set statistics 100;
select n + 1 as next into label_copy from label where n < 3; table label_copy;

-- Each type of an extension keeps it from being dropped.
create extension ltree; create table pattern (q lquery, n int); drop extension ltree; drop extension ltree cascade; table pattern;
