-- An owner can give up privileges, and take them back.
grant create on database owners to ann; create schema own authorization ann;
ann: create table own.parent (id int primary key); create table own.ledger (id serial, parent int references own.parent on delete cascade);
ann: insert into own.parent values (1), (2); insert into own.ledger (parent) values (1); create view own.v as table own.ledger;
ann: revoke delete, update, truncate on own.ledger from ann; delete from own.ledger; update own.ledger set id = 0; truncate own.ledger;
ann: delete from own.v; delete from own.parent where id = 1; select * from own.ledger for update; insert into own.ledger default values;
ann: select has_table_privilege('own.ledger', 'delete'), has_table_privilege('own.ledger', 'insert');
ann: select relacl::text from pg_class where relname = 'ledger';
ann: select privilege_type::text from information_schema.table_privileges where table_name = 'ledger';
ann: grant update on own.ledger to public; update own.ledger set id = 0; grant delete on own.ledger to ann; delete from own.ledger;
ann: begin; revoke all on own.ledger from ann; rollback; table own.ledger; revoke all on own.ledger from ann; table own.ledger;
table own.ledger;
ann: grant all on own.ledger to ann; revoke all on sequence own.ledger_id_seq from ann; insert into own.ledger default values;
ann: create function own.f() returns int language sql as 'select 1'; revoke execute on function own.f from ann; select own.f();
ann: revoke execute on function own.f from public; select own.f(); select proacl::text from pg_proc where proname = 'f';
ann: grant all on function own.f to ann; select own.f();
ann: revoke create on schema own from ann; create table own.t (); table own.parent; revoke all on schema own from ann;
ann: table own.parent; select nspacl::text from pg_namespace where nspname = 'own'; grant all on schema own to ann; table own.parent;
-- Defaults apply to the owner too.
ann: alter default privileges revoke delete on tables from ann; alter default privileges revoke create on schemas from ann;
ann: alter default privileges in schema own revoke select on tables from ann; select defaclacl::text from pg_default_acl;
ann: create table own.later (n int); table own.later; delete from own.later; create schema closed; create table closed.t ();
ann: alter default privileges grant delete on tables to ann; drop schema closed; select count(*) from pg_default_acl;
-- A new owner lacks what the old one lacked, and the old one keeps nothing.
create role heir; grant usage on schema own to heir; grant select on own.later to ann; alter table own.later owner to heir;
select has_table_privilege('heir', 'own.later', 'delete'), has_table_privilege('ann', 'own.later', 'select');
drop schema own cascade; drop role heir;
-- An index is built as the owner of its table.
create table indexed (n int); insert into indexed values (1); alter table indexed owner to ann;
create function only_ann(n int) returns int immutable language plpgsql as $$ begin assert current_user = 'ann'\; return n\; end $$;
create index on indexed (only_ann(n)); create index concurrently on indexed (only_ann(-n)); reindex table indexed;
begin; create index on indexed (n) where only_ann(n) > 0; select current_user = session_user; commit;
alter table indexed add primary key (n); alter table indexed add r float8 default random(); alter table indexed drop constraint indexed_pkey;
alter table indexed alter r type int using 0; alter table indexed add exclude (only_ann(n) with =); select current_user = session_user;
-- A rewrite evaluates only what the statement changes, and that as the current role.
create domain anns as int check (only_ann(value) > 0); create function twice(n int) returns int immutable language sql as 'select 2 * n';
create table copied (k int, d anns, c int check (only_ann(c) > 0), g int generated always as (only_ann(k)) stored, t int generated always as (twice(k)) stored);
alter table copied owner to ann;
ann: insert into copied values (1, 1, 1);
create or replace function twice(n int) returns int immutable language sql as 'select 3 * n';
alter table copied add primary key (k); alter table copied alter d set not null; alter table copied add u int generated always as (twice(k)) stored; table copied;
alter table copied add v int generated always as (only_ann(k)) stored; alter table copied alter c type smallint; alter table copied add w anns default 1;
alter table copied alter t type text; table copied;
