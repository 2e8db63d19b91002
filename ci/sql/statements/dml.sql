create table t (id int primary key, name text unique, n int default 0 check (n < 100));
insert into t values (1, 'a', 1), (2, 'b', default), (3, null, 3) returning id, n + 1 as next;
-- ON CONFLICT
insert into t values (1, 'z'), (4, 'a'), (5, 'e'), (5, 'f'), (6, null) on conflict do nothing returning *;
insert into t values (7, 'a') on conflict (id) do nothing; insert into t values (7, 'a') on conflict (n) do nothing;
insert into t values (1, 'a', 100) on conflict do nothing; insert into t values (1) on conflict do update set n = 1;
insert into t values (1, 'q', 5), (7, 'g', 7) on conflict (id) do update set n = t.n + excluded.n returning *;
insert into t as x values (8, 'a') on conflict on constraint t_name_key do update set id = excluded.id where x.n > 0 returning *;
insert into t values (2) on conflict (id) do update set n = 1 where t.n > 0 returning *;
insert into t values (9), (9) on conflict (id) do update set n = 1; insert into t values (2), (2) on conflict (id) do update set n = 1;
insert into t values (2) on conflict (id) do update set name = 'a'; insert into t values (2) on conflict (id) do update set n = 100;
insert into t values (2, 'x'), (10, 'b') on conflict (id) do update set name = excluded.name, n = default returning *;
insert into t values (2) on conflict on constraint nosuch do nothing; insert into t values (2) on conflict on constraint t_n_check do nothing;
select * from t; select id from t where name = 'a';
create table e (email text, live bool, n int); create unique index on e (lower(email)) where live; insert into e values ('A', true, 0);
insert into e values ('a', true) on conflict (lower(email)) where live do update set n = e.n + 1 returning *;
insert into e values ('a', true) on conflict (lower(email)) do nothing; insert into e values ('a', true), ('a', false) on conflict do nothing;
-- A statement does not see its own writes
insert into t select id + 100, name || '2', n from t; update t set n = (select max(n) from t) + 1 where id > 100;
update t set n = n + 1 where id = 2 returning n, (select n from t where id = 2); update t set id = n, n = id where id = 2 returning *;
create table big (a int, b int); create index on big (a); insert into big select g, g from generate_series(1, 1500) g;
insert into big select * from big; update big set a = a + 1000 where a > 0; select count(*), min(a), max(a) from big;
-- Joins and subqueries
update t set n = big.b from big where big.b = t.id and t.id < 10 returning t.*, big.a; delete from big using t where big.b = t.id;
delete from t where id in (select id from t order by id limit 2 for update skip locked) returning *;
update t set (name, n) = (null, 1) where exists (select from t other where other.id = t.id + 100);
with doomed as (select max(id) as id from t) delete from t where id = (select id from doomed) returning id; select * from t;
select * from t where id = 5 for update; select id from t order by n, id limit 2 offset 1 for share;
select t.id from t join t other on other.id = t.id + 100 for update of t;
update t set n = 1 / (id - 105); update t set n = 1 where id = 999; delete from t where id = null; delete from t where id = 5000000000;
-- Statements that share a cached plan
select id from t where id = 5; select id from t where id = '6'; select id from t where id = 'x'; select id from t where id = 5.5;
select 1 + 2147483647; select 1 + 2147483649; select -2147483648; select -2147483647; select 1 + 1.50; select 'a' = 'a'; select $1;
select n + 1 from t group by n + 1; select distinct n + 1 from t order by n + 1; select id from t order by 1 limit 1 + 1;
select case when id < 0 then id + 'x' end from t; select id from t limit -1; select id from t limit 0;
-- Data-modifying WITH
create table p (id int primary key, n int); create table c (p int references p, note text);
with new as (insert into p values (1, 1), (2, 2), (3, 3) returning id) insert into c select id, 'x' from new where id < 3 returning *;
with late as (insert into p values (4, 4)) insert into c values (4); with orphan as (insert into c values (9)) select 1;
with u (k, m) as (update p set n = n * 10 returning *) select p.n, m, (select count(*) from u) from p join u on k = id;
with u as (update p set n = n + 1 returning n) select * from u limit 0; with u as (update p set n = 0 where false returning n) select n from u;
with pick as (select max(id) as id from p), gone as (delete from p using pick where p.id = pick.id returning p.*)
  delete from c where c.p in (select id from gone) returning *, (select id from pick);
with u as (update p set n = -1 where id = 1 returning id) update p set n = -2 where id = (select id from u);
with u as (update p set n = -3 where id = 2) update p set n = -4 where id = 2;
with d as (delete from p where id = 3 returning *) insert into p select id, n + 1 from d on conflict do nothing returning *;
with i as (insert into p values (5) returning id) insert into p select id from i on conflict (id) do update set n = 1;
with i as (insert into p values (1) on conflict do nothing returning id) select id from i union all select id from p where id = 1;
with d as (delete from c) select * from d; select * from (with d as (delete from c returning *) select * from d) s;
create view v as with d as (delete from c returning *) select * from d; begin read only; with d as (delete from c) select 1; rollback;
prepare w as with i as (insert into p values ($1, $2) returning *) select id + $2 from i; execute w (6, 1); execute w (7, 2); table p; table c;
ann: with d as (delete from c) select 1;
