create table t (a int primary key); commit; rollback; savepoint s; release s; rollback to s; lock t; commit and chain;
begin; begin; insert into t values (1); select 1 / 0; select 1; savepoint s; commit; select * from t;
begin; insert into t values (1); savepoint s; insert into t values (2); savepoint s; insert into t values (2); rollback to s; table t;
release s; rollback to s; rollback to savepoint s; table t; rollback to nosuch; rollback to s; nonsense; rollback to s; end; table t;
-- Several statements in one message form one transaction
insert into t values (5)\; select 1 / 0; table t; insert into t values (5)\; commit\; insert into t values (6)\; select 1 / 0; table t;
insert into t values (7)\; begin\; insert into t values (8); rollback; table t; lock t\; select 1;
-- DDL is transactional
begin; create table u (a serial); insert into u default values; drop table t; rollback; table u; table t;
begin; savepoint s; alter table t add b int default 2; table t; savepoint r; truncate t; table t; rollback to r; table t; rollback to s;
table t; insert into t values (9); create index on t (a); commit; table t;
begin; drop table t; create table t (a int primary key, b text); insert into t values (1, 'x'), (2, 'y'), (3, 'z'); commit; table t;
begin; vacuum; rollback; begin; create database d; rollback; begin; lock table t in share mode nowait; lock nosuch; rollback;
-- Modes and settings
start transaction isolation level serializable, read only; show transaction_isolation; commit and chain; show transaction_read_only;
delete from t; rollback and chain; create table u (); rollback; show transaction isolation level;
begin read only; select * from t for update; rollback; begin; select 1; set transaction isolation level serializable; rollback;
set session characteristics as transaction isolation level repeatable read; begin; show transaction_isolation; commit; reset all;
begin; set application_name = 'kept'; set local lock_timeout = 60000; show lock_timeout; commit; show lock_timeout;
begin; set application_name to lost; rollback; show application_name; set time zone 'Asia/Tokyo'; show timezone;
select '2020-01-01 00:00+00'::timestamptz; set time zone -5; select '2020-01-01 00:00+00'::timestamptz; set time zone 'nowhere';
set nosuch = 1; show nosuch; set server_version = 1; set lock_timeout = 'x'; set search_path = "A b", public; show search_path;
select set_config('app.user', '7', false), current_setting('app.user'), current_setting('app.other', true); discard all; show search_path;
begin; set local statement_timeout = 200; select pg_sleep(600); rollback;
-- Prepared statements
prepare q (int) as select * from t where a = $1; prepare q as select 1; execute q (1 + 1); execute q; execute nosuch;
create index on t (b); execute q ('3'); alter table t add c int; execute q (1); deallocate q; deallocate q;
prepare i as insert into t values ($1, $2); execute i (4, 'w'); alter table t alter a type numeric; execute i (5, 'v'); deallocate all;
-- Cursors
declare c cursor for select 1; begin; declare c scroll cursor for select a from t order by a; declare h cursor with hold for select 1;
delete from t; fetch c; fetch 2 from c; fetch prior from c; move 1 in c; fetch all c; fetch backward 2 c; fetch absolute -2 c; fetch 0 c;
fetch first c; fetch relative 9 c; commit; fetch c; fetch h; close h; close h;
begin; create table ids as select txid_current(); select txid_current = txid_current() from ids; commit; select txid_current < txid_current() from ids;
begin; savepoint s; set transaction read only; release s; show transaction_read_only; rollback;
-- The first query, and a savepoint, fix the transaction's modes
begin read only; select 1; set transaction read write; rollback; begin read only; select 1; begin read write; rollback;
begin read only; select set_config('transaction_read_only', 'off', true); rollback;
begin read only; do $$ begin set transaction read write\; end $$; rollback;
begin read only; savepoint s; set transaction_read_only = off; rollback to s; release s; set transaction read write; delete from ids; rollback;
begin read only; show lock_timeout; lock t in access share mode; set constraints all deferred; set transaction read write; delete from ids; rollback;
begin; select 1; set transaction read write; set transaction read only; set transaction read only; set transaction read write; rollback;
begin read only; savepoint s; select 1; rollback to s; release s; set transaction read write; rollback;
begin read only; select 1; commit and chain; set transaction read write; rollback;
begin read only; select 1; reset transaction_read_only; show transaction_read_only; rollback;
begin; savepoint s; set transaction isolation level read committed; set transaction isolation level serializable; rollback;
begin; select 1; set transaction isolation level read committed; set transaction isolation level read uncommitted; rollback;
begin; prepare early as select 1; set transaction isolation level serializable; rollback;
begin; set transaction deferrable; select 1; set transaction deferrable; rollback; begin; savepoint s; set transaction not deferrable; rollback;
do $$ begin commit\; set transaction isolation level serializable, deferrable\; perform from ids\; end $$;
do $$ begin commit\; perform from ids\; set transaction deferrable\; end $$;
