-- Creating and dropping
create table t (a int primary key, b text not null default 'it''''s', c numeric(5,2) default - -1 check (c > 0), d char(3) unique);
create table t (a int); create table if not exists t (a int);
create table bad (a int, a int); create table bad (a nosuch); create table bad (a int primary key, b int primary key);
create table bad (a int, primary key (b)); create table bad (a int null not null); create table bad (a int default 1 default 2);
create table bad (a int default 'x'); create table bad (a int default true); create table bad (a int, b int default a);
create table bad (a int check (a)); create table bad (a int check (b > 0)); create table bad (a int check (a > (select 1)));
create table bad (a json primary key); create table nosuch.bad (a int); create table pg_catalog.bad (a int); create table bad (a int,);
create table bad (a int constraint x check (a > 0), constraint x check (a > 1)); create table t_pkey (a int); select * from bad;
create table select (a int); create table bad (order int); create table bad (a int, unique (a, a));
create table empty (); insert into empty default values; select count(*) from empty; drop table empty;
create table "Mixed Case" ("a""b" int check ("a""b" > 0), "select" int unique, key int, index int, value int check (value > 0));
insert into "Mixed Case" values (0); insert into "Mixed Case" values (1, 1), (1, 1);
alter table "Mixed Case" rename "a""b" to interval; insert into "Mixed Case" values (0); insert into "Mixed Case" values (1);
create table a_table_name_that_is_long_enough_to_be_shortened (a_column_name_that_is_long_as_well int unique);
insert into a_table_name_that_is_long_enough_to_be_shortened values (1), (1);
drop table nosuch; drop table if exists nosuch, nosuch.t; drop view t; drop index t; drop index nosuch; drop index t_pkey; drop table t_pkey;
-- Constraints
insert into t (a) values (1) returning *; insert into t (a) values (1); insert into t (a) values (null); insert into t (a, b) values (2, null);
insert into t (a, c) values (2, 0.001); insert into t (a, c) values (2, 1000); insert into t (a, d) values (2, 'long');
insert into t (a, c, d) values (2, null, 'x'), (3, 1.005, null) returning *; insert into t (a, d) values (4, 'x  ');
insert into t (a) values (5), (5); update t set a = a + 1; update t set a = a + 10 returning a; update t set a = a - 1; select * from t;
select a from t where d = 'x'; update t set d = 'y'; update t set c = -c; update t set c = default, b = null;
-- Columns
alter table t add e int; alter table t add e int; alter table t add if not exists e int unique; alter table t add f int not null;
alter table t add f int not null default 7, add g serial unique; alter table t add h int default 0 check (h > 0);
alter table t add h int default 1 unique; select * from t; alter table t alter f set default 8, alter b drop default;
insert into t (a, b) values (20, '5') returning *; alter table t alter e set not null; alter table t alter a drop not null;
alter table t alter f drop not null; update t set f = null where a = 20; alter table t alter nosuch set not null;
alter table t drop d; alter table t drop d; alter table t drop if exists d; alter table t add d date; select * from t;
alter table t rename c to price; alter table t rename price to a; insert into t (a, b, price) values (21, '', 0);
alter table t alter b type int; alter table t alter b type int using b::int; alter table t alter b type varchar(2);
alter table t alter b type varchar(20); alter table t alter b type varchar(30); alter table t alter b type varchar(1);
alter table t alter b type int using length(b), alter price type numeric(4,1); alter table t alter a type bigint;
alter table t alter a type int using 1; alter table t alter a type text; alter table t alter f type bool using f > 0;
select * from t where a = '11'; select a from t where g = 2; alter table t alter a type json using '1';
alter table t add constraint big check (b > 2); alter table t add constraint big check (b > 2) not valid;
insert into t (a, b) values ('z', 1); alter table t validate constraint big; alter table t add i int default 1;
delete from t where b <= 2; alter table t validate constraint big; alter table t rename constraint big to large; update t set b = 0;
alter table t drop constraint big; alter table t drop constraint if exists big, drop constraint large; update t set b = 0;
alter table t drop constraint t_pkey; insert into t (a, b) values ('11', 9); alter table t add primary key (a);
alter table t add primary key (e); alter table t add primary key (b, a); select a, b from t where b = 9 and a = '11';
alter table t drop b; select a, price from t; alter table t rename to u; select * from t; alter table if exists t add x int;
alter index t_g_key rename to g_once; update u set g = 1; alter table u rename to g_once; drop table u; select nextval('t_g_seq');
-- Indexes
create table i (a int, b text, c bool); insert into i values (1, 'a', true), (1, 'A', false), (null, null, true), (null, null, true);
create unique index on i (a); create unique index on i (lower(b)); create unique index on i (a, b desc);
create unique index one_active on i (a) where c; create index on i (b text_pattern_ops); create index on i (b); drop index i_b_idx1;
create index one_active on i (a); create index if not exists one_active on i (a); create index on i (nosuch); create index on i (random());
update i set c = true; insert into i values (1, 'b', false); insert into i values (1, 'b', false); select * from i where a = 1 and c;
delete from i where b = 'A'; create unique index on i (lower(b)); alter table i rename b to name; insert into i values (2, 'B');
select * from i where lower(name) = 'b'; alter table i drop c; drop index one_active;
truncate i; select * from i where a = 1; insert into i values (1, 'a');
-- Generated columns
create table g (a int, b int generated always as (a * 2) stored unique); insert into g values (1), (2) returning *;
insert into g values (3, 3); update g set a = 5 where b = 2 returning *; update g set b = 1; update g set a = 2;
alter table g add c text generated always as (a::text || '!') stored; select * from g; alter table g alter a type bigint;
alter table g add d int generated always as (b) stored; alter table g add d float8 generated always as (random()) stored;
alter table g drop a; alter table g drop a cascade; select count(*) from g;
-- Schemas
create schema s; create schema s; create schema if not exists s; create schema pg_x; create table s.i (id serial, z int);
select * from i; set search_path = s, public; insert into i (z) values (1); select * from i; select current_schema();
reset search_path; select * from i; alter table s.i set schema public; alter schema s rename to s2;
insert into s2.i (z) values (2) returning *; drop schema s2; drop schema s2 cascade; select * from s2.i; drop schema s2;
set search_path = nosuch; create table x (a int); reset all;
comment on table i is 'text'; comment on column i.a is null; comment on column i.nosuch is ''; select obj_description('i'::regclass);
analyze i; vacuum; vacuum analyze i; analyze; analyze nosuch; select reltuples from pg_class where relname = 'i';
create database d; create database d; drop database d; drop database d; drop database if exists d;
-- Time literals mean what they meant when the table was defined
set time zone 'Asia/Tokyo'; create table z (at timestamptz default '2020-01-01' check (at >= '2020-01-01'), made timestamp default 'now');
create unique index on z (at) where made > '2000-01-01' and at > timestamptz '2020-01-01 01:00'; reset time zone;
insert into z default values; insert into z default values returning at; select count(distinct made) from z;
insert into z values ('2019-12-31 20:00'), ('2019-12-31 20:00'); create table bad (d date default 'never'); create index on z ((at::date));
-- Widening a type rebuilds expression indexes
create table w (f real); create index on w ((f::text)); insert into w values (0.1); alter table w alter f type float8;
select * from w where f::text = '0.1'; select * from w where f::text > '0.1';

-- A generated name avoids the constraints of every table in the schema.
create table target (id int primary key); create table reused (id int references target check (id > 0)); alter table reused rename to retired;
create table reused (id int references target check (id > 0)); select conname from pg_constraint where conrelid = 'reused'::regclass;
