create role go_a; create role go_b; create role go_c; create table t (id int primary key, name text, secret text); insert into t values (1, 'a', 's');
create view acl as select relname, pg_get_userbyid(nullif(grantee, 0)) like 'go%' as is_ours, case when grantor <> relowner then grantor::regrole::text end,
  nullif(grantee, 0)::regrole::text as grantee, privilege_type, is_grantable from pg_class, aclexplode(relacl) where relname = 't' and grantee <> relowner;
grant select, insert on t to go_a with grant option; grant select on t to public with grant option; grant update on t to go_a granted by go_b;
grant update on t to go_a granted by current_user; table acl;
set role go_b; grant select on t to go_c; set role go_a; grant select on t to go_b with grant option; grant update on t to go_b; grant all on t to go_c;
set role go_b; table t; grant select on t to go_a with grant option; grant select on t to go_c; reset role; table acl;
select has_table_privilege('go_b', 't', 'select with grant option'), has_table_privilege('go_c', 't', 'select with grant option, delete');
select grantee, privilege_type, is_grantable from information_schema.table_privileges where table_name = 't' and grantor = 'go_a';
drop role go_a; revoke select on t from go_c; table acl; revoke grant option for select on t from go_a; revoke select on t from go_a;
revoke grant option for select on t from go_a cascade; table acl; set role go_b; table t; set role go_a; table t; revoke insert on t from go_c;
reset role; table acl; revoke all on t from go_a; table acl;
-- Columns.
grant select (id, name), update (name), insert (id) on t to go_a; grant delete (id) on t to go_a; grant select (nosuch) on t to go_a;
set role go_a; select id, name from t; select count(*) from t; table t; select t from t; select id from t where secret = 's'; select id from t order by secret;
select id from t join t u using (secret); select id from t natural join t u; select xmin from t; select ctid from t;
update t set name = 'b' where id = 1; update t set secret = 'x'; update t set name = secret; update t set name = 'c' returning secret; select id from t for update;
insert into t (id) values (2); insert into t values (3, 'x'); insert into t (id) values (1) on conflict (id) do update set name = 'd';
insert into t (id) values (1) on conflict (id) do update set secret = 'd'; delete from t; copy t (secret) to stdout; copy t (name) from stdin;
merge into t using (select 1 as k) s on id = k when matched then update set secret = 'x';
merge into t using (select 1 as k) s on id = k when matched then update set name = 'x';
select column_name from information_schema.columns where table_name = 't'; reset role;
select has_column_privilege('go_a', 't', 'name', 'update'), has_column_privilege('go_a', 't', 3::int2, 'select'), has_column_privilege('go_a', 't', 9::int2, 'select'),
  has_any_column_privilege('go_a', 't', 'insert'), has_any_column_privilege('go_a', 't', 'references'), has_table_privilege('go_a', 't', 'select');
select column_name, privilege_type, is_grantable from information_schema.column_privileges where grantee = 'go_a';
select attname, privilege_type from pg_attribute, aclexplode(attacl) where attrelid = 't'::regclass;
create schema s authorization go_a; set role go_a; create view s.v as select id, secret from public.t; table s.v; insert into s.v values (7, 'x');
create table s.r (id int references public.t); reset role; grant references (id) on t to go_a; set role go_a; create table s.r (id int references public.t);
reset role; grant all (secret) on t to go_b with grant option; set role go_b; grant select (secret) on t to go_c; grant select (name) on t to go_c;
set role go_c; select secret from t; reset role; revoke select on t from go_b; revoke select on t from go_b cascade; set role go_c; select secret from t; reset role;
alter table t drop secret cascade; drop role go_b; revoke all on t from go_a; select count(attacl) from pg_attribute where attrelid = 't'::regclass and not attisdropped;
-- Other kinds of object.
create function f() returns int language sql as 'select 1'; create type mood as enum ('ok'); revoke all on function f from public; revoke all on type mood from public;
set role go_a; create table s.m (m mood); create function s.g(mood) returns int language sql as 'select 1'; grant usage on type mood to go_c; reset role;
grant usage on type mood to go_a with grant option; grant execute on function f to go_a with grant option; grant create on database grant_options to go_a with grant option;
set role go_a; create table s.m (m mood[]); grant usage on type mood to go_c; grant execute on function f to go_c; grant create on database grant_options to go_c;
grant usage on schema s to go_c with grant option; reset role; grant usage on language plpgsql to go_c; grant usage on language nosuch to go_c;
select has_type_privilege('go_c', 'mood', 'usage'), has_type_privilege('ann', 'mood', 'usage'), has_function_privilege('go_c', 'f()', 'execute with grant option'),
  has_database_privilege('go_c', 'grant_options', 'create'), has_schema_privilege('go_c', 's', 'usage with grant option'), has_language_privilege('go_c', 'sql', 'usage');
select grantee, is_grantable from information_schema.routine_privileges where routine_name = 'f' and grantee like 'go%';
alter default privileges grant select on tables to go_c with grant option; alter default privileges revoke usage on types from public;
create table later (a int); create domain positive as int; select has_table_privilege('go_c', 'later', 'select with grant option'), has_type_privilege('go_c', 'positive', 'usage');
-- Everything of one role.
reassign owned by go_a to go_c; select tableowner from pg_tables where schemaname = 's'; drop role go_a; drop owned by go_a; drop role go_a;
create policy p on t to go_c using (true); alter role go_c rename to go_d; select nspowner::regrole from pg_namespace where nspname = 's'; select roles from pg_policies;
drop owned by go_d; drop role go_d; select count(*) from pg_namespace where nspname = 's'; select count(*) from pg_policy;
-- Memberships and attributes.
create role go_team; create role go_lead; create role go_member; grant go_team to go_lead with admin option; set role go_lead; grant go_team to go_member;
create role go_other; set role go_member; revoke go_team from go_lead; reset role;
select member::regrole, admin_option, pg_has_role(member, roleid, 'member with admin option') from pg_auth_members where roleid = 'go_team'::regrole;
revoke admin option for go_team from go_lead; set role go_lead; revoke go_team from go_member; reset role;
alter role go_lead createrole createdb connection limit -1; select rolcreaterole, rolcreatedb from pg_roles where rolname = 'go_lead';
set role go_lead; create role go_other; grant go_team to go_other; alter role go_other bypassrls; drop role go_other; create database go_own; reset role; drop database go_own;
set role go_member; table t; select * from pg_shadow; select * from pg_authid; reset role; grant pg_read_all_data to go_member; set role go_member; table t; delete from t; reset role;
grant pg_write_all_data to go_member; set role go_member; delete from t; reset role; drop role pg_monitor;
