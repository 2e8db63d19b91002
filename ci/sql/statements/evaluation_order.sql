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
-- A volatile function sees the rows that its statement has written, whichever clause calls it.
create table invoice (number int, note text); create table source (n int primary key); insert into source values (1), (2), (3);
create function next_number() returns int language sql as 'select coalesce(max(number), 0) + 1 from invoice';
insert into invoice select next_number() from generate_series(1, 3) returning *;
insert into invoice select next_number() from source returning *;
insert into invoice select (select next_number() where n > 0) from source returning *;
insert into invoice select number from source, lateral (select next_number() as number where n > 0) numbers returning *;
with numbers as (select next_number() from source) insert into invoice table numbers returning *;
insert into invoice values ((select next_number())), ((select next_number())) returning *;
insert into invoice select 100 + n from source where next_number() < 103 returning *;
update invoice set number = (select next_number() where number > 0) where number < 4 returning *;
update invoice set number = next_number() from source where number = n + 3 returning number;
update invoice set number = 200 where number < 10 and next_number() < 200 returning number;
delete from invoice where number = 200 or (number > 100 and next_number() > 0) returning next_number() > 0;
merge into invoice using (select n, next_number() as wanted from source) s on false when not matched then insert values (wanted);
select * from invoice order by 1; truncate invoice; alter table invoice alter number set default next_number();
insert into invoice (note) select 'x' from source returning *; update invoice set number = default returning *;
create table seat (n int); create function has_room(int) returns bool language sql as 'select count(*) < 2 from seat where n = $1';
alter table seat add check (has_room(n)); insert into seat select 1 from source; insert into seat table source; update seat set n = 9;
create function guest_count() returns int8 language sql as 'select count(*) from seat';
delete from seat where guest_count() > 1 returning guest_count();
-- A sequence advances in step with the rows.
create table ticket (id serial, copy int); insert into ticket (copy) select nextval('ticket_id_seq') from source returning *;
