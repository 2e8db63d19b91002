-- A transaction that keeps its snapshot has the privileges of the moment.
create schema s; create table s.t (a int, b int); insert into s.t values (1, 2); create role team; create sequence n;
create function f() returns int language sql as 'select 1'; create view v as table s.t;
grant usage on schema s to ann; grant select on s.t, v to ann; grant usage on n to ann;
ann: begin isolation level repeatable read; table s.t; select f(), length('a'); savepoint p;
revoke select on s.t from ann; revoke execute on function f, length(text) from public; revoke usage on n from ann;
ann: table s.t; rollback to p; select f(); rollback to p; select length('a'); rollback to p; select nextval('n'); rollback to p; table v;
grant select (a) on s.t to ann;
ann: select a from s.t; select b from s.t; rollback to p; select has_table_privilege('s.t', 'select');
grant select on s.t to team; grant team to ann;
ann: table s.t; set role team; reset role;
revoke team from ann;
ann: table s.t; rollback to p; set role team; rollback to p;
alter view v owner to team; revoke select on s.t from team;
ann: table v; rollback to p;
revoke usage on schema s from ann;
ann: select a from s.t; rollback;
-- Membership decides which policies apply.
create table guarded as select 1 a; alter table guarded enable row level security; create policy seen on guarded to team using (true);
grant select on guarded to ann; grant team to ann; grant create on schema public to ann;
ann: begin isolation level serializable; table guarded;
revoke team from ann;
ann: table guarded;
-- Its own changes count too.
ann: create table own (a int); table own; revoke select on own from ann; table own; rollback;
drop owned by team; drop role team;
