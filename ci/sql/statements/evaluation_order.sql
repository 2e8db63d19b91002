-- The actions of one ALTER TABLE run in passes.
create table stock (n int, code int default 1, spare int); insert into stock values (1, 2, 3);
alter table stock add constraint positive check (n > 0), drop constraint if exists positive; insert into stock values (0);
alter table stock add constraint positive check (n > -5), drop constraint positive; insert into stock values (0); insert into stock values (-5);
alter table stock alter n set default 7, alter n drop default, alter n set not null, alter n drop not null;
insert into stock default values returning n; insert into stock values (null);
alter table stock alter code set default 'x', alter code type text; insert into stock default values returning code;
alter table stock add note text, drop if exists note; alter table stock add note int default 4, drop note; select * from stock order by 1, 2;
alter table stock alter note type bigint using spare, drop spare; select * from stock order by 1, 2;
-- A foreign key's action counts as a trigger.
create table parent (id int primary key); create table child (id int primary key references parent on delete cascade on update cascade);
create table leaf (id int references child on delete set null on update cascade); create table log (what text);
create function note() returns trigger language plpgsql as $$ begin
  insert into log values (concat_ws(' ', tg_name, tg_op, pg_trigger_depth()))\; return coalesce(new, old)\; end $$;
create trigger a before update or delete on child for each row execute function note();
create trigger b after update or delete on child for each row execute function note();
create trigger c before update on leaf for each row when (pg_trigger_depth() > 0) execute function note();
create trigger d before update on leaf execute function note();
insert into parent values (1); insert into child values (1); insert into leaf values (1); update parent set id = 2; delete from parent;
select * from log order by 1;
-- A custom parameter outlives its value.
begin; set local app.committed = '1'; commit; select current_setting('app.committed');
begin; set app.undone = '1'; rollback; select current_setting('app.undone');
begin; savepoint s; set local app.nested = '1'; rollback to s; select current_setting('app.nested'); commit; select current_setting('app.nested');
set app.cleared = '1'; reset all; select current_setting('app.cleared'), current_setting('app.never', true);
