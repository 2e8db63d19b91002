create table t (id int primary key, n int, stamp text); create table log (at serial, what text);
create function note() returns trigger language plpgsql as $$ begin
  insert into log (what) values (concat_ws(' ', tg_name, tg_when, tg_level, tg_op, tg_table_name, tg_argv[0], old, new))\; return coalesce(new, old)\; end $$;
create function stamp() returns trigger language plpgsql as $$ begin if new.n < 0 then return null\; end if\; new.stamp := tg_op\; return new\; end $$;
create trigger a before insert or update on t for each row execute function stamp();
create trigger b after insert or update of n or delete on t for each row execute function note('row');
create trigger c before update or truncate on t execute function note(); create trigger c before insert on t execute function note();
create trigger d after update on t for each row when (old.* is distinct from new.*) execute function note();
insert into t values (1, 1), (2, -1), (3, 3) returning *; update t set id = id; update t set n = n where id = 1;
insert into t values (1, 5) on conflict (id) do update set n = excluded.n; delete from t where id = 3; table log; truncate log;
select pg_get_triggerdef(oid), tgtype from pg_trigger where tgrelid = 't'::regclass; drop function note; alter table t drop n;
alter table t disable trigger all; insert into t values (4, -4); alter table t enable trigger all; truncate t; table log; truncate log;
set session_replication_role = replica; insert into t values (5, -5); reset session_replication_role; table log; select note();
-- Transition tables
create function sums() returns trigger language plpgsql as $$ begin
  insert into log (what) select (select sum(n) from before) || '>' || sum(n) from after\; return null\; end $$;
create trigger e after update on t referencing old table before new table after execute function sums(); update t set n = 7; table log;
create or replace function sums() returns trigger language plpgsql as $$ begin
  execute 'create temp table copied as table before'\;
  execute 'insert into log (what) select $1 || max(a::text) || (select sum(n) from copied) from after a where n = $2' using tg_op, 7\;
  drop table copied\; return null\; end $$;
update t set n = 7; table log; select max(r::text) from unnest(array(select t from t)) r;
create table pair (n int); create function added() returns trigger language plpgsql as $$ declare a int := 10\; b int := 20\; begin
  insert into log (what) select sum(n) + b from after\; return null\; end $$;
create trigger i after insert on pair referencing new table after execute function added();
create trigger u after update on pair referencing old table before new table after execute function added();
insert into pair values (1); update pair set n = 2; table log;
-- Constraint triggers and deferrable keys
create function small() returns trigger language plpgsql as $$ begin assert (select sum(n) from t) < 10\; return null\; end $$;
create constraint trigger f after insert on t initially deferred for each row execute function small();
begin; insert into t values (6, 6); delete from t where id = 5; commit; begin; insert into t values (7, 7); commit;
create table u (place int unique deferrable); insert into u values (1), (2); update u set place = 3 - place; update u set place = 1;
begin; set constraints all deferred; insert into u values (1); commit; table u;
-- Views
create view big as select id, n, n * 2 as twice from t where n > 5 with check option; insert into big values (8, 1); update big set twice = 1;
drop trigger f on t; alter view big alter n set default 9; insert into big (id) values (8) returning *; update big set n = default; delete from big;
create view counts as select count(*) as n from t; insert into counts values (1);
create trigger g instead of insert on counts for each row execute function note(); truncate log; insert into counts values (1); table log;
-- MERGE
insert into t values (1, 1), (2, 2); truncate log;
merge into t using (values (1, 0), (2, 5), (3, 3)) s (id, n) on t.id = s.id when matched and s.n = 0 then delete
  when matched then update set n = t.n + s.n when not matched then insert values (s.id, s.n); table t; select count(*) from log;
merge into t using (values (2), (2)) s (id) on t.id = s.id when matched then update set n = 0;
