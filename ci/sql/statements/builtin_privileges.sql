-- Functions, wherever they are called.
create extension pgcrypto; create table t (id int, h text default md5('a')); create table checked (a text check (md5(a) <> '')); create view v as select md5('a');
create domain hashed as text check (md5(value) <> ''); create table indexed (a text); create index on indexed (md5(a)); create schema s; grant all on schema s to ann;
create function definer() returns text language sql security definer as 'select md5(''a'')'; grant all on all tables in schema public to ann;
ann: prepare q as select md5(random()::text) <> ''; execute q;
revoke execute on function md5(text), concat, digest(text, text), percentile_disc(float8, anyelement), sum(int), row_number() from public;
revoke execute on function md5 from public; revoke execute on function md5(int) from public; revoke usage on function md5(text) from public;
ann: execute q; select md5('a'); select md5('a'::bytea); table v; select definer(); select concat(1, 2); select concat(variadic array[1]); select digest('a', 'md5');
ann: select sum(1); select sum(1.5); select row_number() over (); select * from md5('a'); do 'begin perform md5(''a'')\; end';
ann: select percentile_disc(0.5) within group (order by 1); insert into t values (1, 'b'); insert into t values (1); insert into checked values ('a');
ann: insert into indexed values ('a'); delete from checked; select 'a'::hashed; create view s.mine as select md5('a'); table s.mine;
ann: grant execute on function md5(text) to ann; select has_function_privilege('md5(text)', 'execute'), has_function_privilege('md5(bytea)', 'execute');
select md5('a'); create role hashers; grant execute on function md5(text) to hashers with grant option; grant hashers to ann; drop role hashers;
ann: execute q; insert into t values (2); grant execute on function md5(text) to ann; select has_function_privilege('md5(text)', 'execute with grant option');
select a.grantee::regrole, a.is_grantable from pg_proc, aclexplode(proacl) a where oid = 'md5(text)'::regprocedure and a.grantee <> proowner;
revoke execute on function md5(text) from hashers; drop owned by hashers; drop role hashers;
ann: execute q;
begin; grant execute on function md5(text) to public; rollback; drop extension pgcrypto; create extension pgcrypto;
ann: execute q; select digest('a', 'md5');
grant execute on function md5(text) to public;
ann: execute q;

-- Catalogs, their columns and their schemas.
revoke select on pg_proc, pg_roles, information_schema.columns from public; grant select (proname) on pg_proc to ann; grant select (usename) on pg_shadow to ann;
create view routines as select count(prosrc) > 0 as found from pg_proc; grant select on routines to ann;
ann: select count(*) > 0 from pg_proc; select prosrc from pg_proc; select distinct proname from pg_proc where proname = 'md5'; table routines; table pg_roles;
ann: select usename from pg_shadow where usename = 'ann'; select passwd from pg_shadow; table pg_authid; table information_schema.columns; select groname from pg_group where false;
ann: select has_table_privilege('pg_proc', 'select'), has_column_privilege('pg_proc', 'proname', 'select'), has_any_column_privilege('pg_shadow', 'select');
select a.grantee::regrole, a.privilege_type from pg_attribute, aclexplode(attacl) a where attrelid = 'pg_proc'::regclass;
select a.privilege_type from pg_class, aclexplode(relacl) a where relname = 'pg_proc' and a.grantee <> relowner;
grant select on pg_authid to ann; revoke select on all tables in schema information_schema from public;
ann: select rolname from pg_authid where rolname = 'ann'; table information_schema.schemata;
grant select on information_schema.schemata to public; revoke usage on schema information_schema from public;
ann: table information_schema.schemata; set search_path = information_schema; table schemata; reset search_path; select has_schema_privilege('information_schema', 'usage');
revoke select on pg_authid from ann; revoke select (usename) on pg_shadow from ann;

-- Types, languages and the tablespace.
revoke usage on type money from public; revoke usage on type _money from public; revoke usage on language plpgsql from public; grant usage on language c to ann;
ann: create table s.m (a money); create table s.m (a money[]); select 1::money; do 'begin end'; create function s.f() returns int language plpgsql as 'begin end';
ann: create function s.f() returns int language sql as 'select 1'; select has_type_privilege('money', 'usage'), has_language_privilege('plpgsql', 'usage');
grant usage on type money to ann; grant usage on language plpgsql to ann; grant create on tablespace pg_default to ann;
ann: create table s.m (a money); do 'begin end'; select has_tablespace_privilege('pg_default', 'create');
select a.grantee::regrole from (select typacl, typowner from pg_type where typname = 'money' union all select lanacl, lanowner from pg_language) o (acl, owner), aclexplode(acl) a
 where a.grantee <> owner;
revoke all on tablespace pg_default from ann;

-- Parameters.
ann: set session_replication_role = replica; reset log_statement; grant set on parameter log_statement to ann; select has_parameter_privilege('work_mem', 'set');
ann: create function s.g() returns int language sql set log_statement = 'none' as 'select 1';
grant set on parameter nosuch to ann; revoke set on parameter nosuch from ann; grant select on parameter work_mem to ann; grant set on t to ann;
grant set on parameter Session_Replication_Role, log_statement to ann; grant all on parameter "TimeZone", app.own to ann with grant option;
select parname, a.grantee::regrole, a.privilege_type, a.is_grantable from pg_parameter_acl, aclexplode(paracl) a where a.grantee <> 10;
ann: set session_replication_role = replica; show session_replication_role; reset session_replication_role; select set_config('log_statement', 'none', true);
ann: set log_duration = on; create function s.g() returns int language sql set log_statement = 'none' as 'select 1'; select s.g();
ann: alter role ann in database builtin_privileges set log_statement = 'none'; alter role ann in database builtin_privileges reset log_statement;
ann: select has_parameter_privilege('LOG_STATEMENT', 'set'), has_parameter_privilege('log_statement', 'alter system, set with grant option');
ann: select has_parameter_privilege('timezone', 'alter system with grant option'); select has_parameter_privilege('timezone', 'usage'); grant set on parameter app.own to public;
revoke all on parameter app.own from ann; revoke all on parameter app.own, session_replication_role, log_statement, timezone from ann cascade; select parname from pg_parameter_acl;
ann: set session_replication_role = replica; select s.g();
