-- Rows that were stored before a column was added
create table t (id int primary key, name varchar(5) unique); insert into t values (1, 'a'), (2, 'b'), (3, 'c'), (4, 'd'); grant all on t to ann;
create type mood as enum ('sad', 'ok'); create type pair as (m mood, n int);
alter table t add active boolean not null default true, add price numeric(5,2) default 1.005, add tags text[] default '{a,b}', add nothing int default null;
alter table t add feeling mood default 'ok', add both_ pair default row('sad', 1), add doc jsonb default '{"a": 1}', add seen timestamptz default now();
alter table t add bad int default 1 / 0; alter table t add bad int not null default null; alter table t add bad varchar(1) default 'long';
alter table t add bad int default 1 unique; alter table t add bad int default 0 check (bad > 0); alter table t add bad int default 9 references t;
select count(distinct seen), bool_and(seen <= now()) from t; alter table t drop seen; select * from t;
select attname, atthasmissing from pg_attribute where attrelid = 't'::regclass and attnum > 0 and not attisdropped order by attnum;
alter table t alter price set default 7, alter tags drop default; insert into t (id) values (5); insert into t (id, price) values (6, null); select * from t;
alter type mood rename value 'ok' to 'fine'; alter type mood add value 'low' before 'sad'; select feeling, both_ from t where id = 1;
comment on column t.price is 'Net'; select col_description('t'::regclass, 4), col_description('t'::regclass, 3), price from t where id = 1;
select objsubid, description from pg_description where objoid = 't'::regclass; comment on column t.price is null; select price from t where id = 1;
ann: select id from t where price = 1.01; update t set name = 'x' where id = 1 returning *; select * from t where id = 2 for update;
insert into t (id) values (2) on conflict (id) do update set price = t.price + 1 returning *; delete from t where id = 3 returning *;
select a.id, b.price, b.feeling from t a join t b on a.id = b.id + 1; select active, sum(price) from t group by 1; select t from t where id = 4;
create index on t (price); select id from t where price = 1.01; update t set price = 3 where id = 4; select id from t where price = 1.01;
create table copied (like t including all); insert into copied (id) values (1); select * from copied;
select count(*) from pg_attribute where attrelid = 'copied'::regclass and atthasmissing;
begin; alter table t add later int default 1; select later from t; rollback; alter table t add later int default 2; select later from t;
begin; alter table t add undone int default 1; savepoint s; alter table t drop undone, add undone text default 'x'; rollback to s; select undone from t; commit;
alter table t alter later type bigint; select later from t; alter table t alter later type text using later || '!'; select * from t;
select count(*) from pg_attribute where attrelid = 't'::regclass and atthasmissing;
alter table t add chance float8 default random(), add number serial; select count(distinct chance), count(distinct number) from t;
alter table t add big text default repeat('x', 20000); select sum(length(big)) from t;
-- Foreign keys and partitions
create table parent (id int primary key); insert into parent values (1), (2); create table child (id int); insert into child values (1), (2);
alter table child add parent int default 1 references parent on update cascade on delete cascade, add other int references parent;
select conname, convalidated from pg_constraint where conrelid = 'child'::regclass; update child set other = 9;
update parent set id = 3 where id = 1; select * from child; delete from parent where id = 3; select * from child;
create table p (k int) partition by list (k); create table p1 partition of p for values in (1); insert into p values (1);
alter table p add v int not null default 5; create table p2 partition of p for values in (2); select * from p; update p set k = 2 returning *;
-- Types
create table w (v varchar(3) primary key, n numeric(4,2), at timestamp(0), i int check (i > 0)); insert into w values ('abc', 12.34, '2020-01-01 10:00:01', 1);
alter table w alter v type varchar(9), alter n type numeric(9,2), alter at type timestamp(3); insert into w values ('abcdefghi', 1234567.891, '2020-01-01 10:00:01.2345');
alter table w alter v type varchar(8); alter table w alter n type numeric(8,2); alter table w alter v type text using v::varchar(20); select * from w;
alter table w alter n type numeric(12,3), alter at type timestamptz, alter i type bigint; select * from w where v = 'abc';
alter table w alter v type varchar(20) using v::varchar(4), alter n type numeric(12,1), alter at type timestamptz(1); select * from w;
set timezone = 'Asia/Tokyo'; alter table w alter at type timestamp; reset timezone; select * from w;
-- NOT NULL
create table n (a int, b int, c int check (c > 0)); insert into n values (1, null, null);
alter table n add check (a is not null and a > 0), add check (b is not null) not valid, add check (a is not null or c is not null);
alter table n alter a set not null; alter table n alter b set not null; alter table n alter c set not null; alter table n alter a set not null;
select attname, attnotnull from pg_attribute where attrelid = 'n'::regclass and attnum > 0;
