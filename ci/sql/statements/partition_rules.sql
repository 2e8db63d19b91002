-- Which indexes and foreign keys of a partition belong to its parent's.
create view indexes as select indexrelid::regclass::text, indisvalid, (select inhparent::regclass::text from pg_inherits where inhrelid = indexrelid)
 from pg_index join pg_class on oid = indexrelid where relnamespace = 'public'::regnamespace;
create view constraints as select conrelid::regclass::text, conname, conparentid <> 0 as is_attached, pg_get_constraintdef(oid)
 from pg_constraint where connamespace = 'public'::regnamespace;
create table p (a int, b text) partition by range (a); create table c partition of p for values from (0) to (10);
-- An earlier index is attached, a later one is not, and ON ONLY attaches none.
create index earlier on c (a); create index pa on p (a); create index later on c (a); table indexes; drop index earlier; drop index pa; table indexes;
create index pa on only p (a); table indexes; drop index pa; table indexes; drop index later;
create unique index pu on only p (a); create unique index own on c (a); table indexes; drop index pu; insert into p values (1), (1); drop index own;
create index p1 on only p (b); create index p2 on only p (b); create index c1 on c (b); create index c2 on c (b); create index c3 on c (a);
alter index p1 attach partition c2; alter index p1 attach partition c2; alter index p1 attach partition c1; alter index p2 attach partition c2;
alter index p2 attach partition c3; alter index p2 attach partition p1; table indexes; reindex index concurrently c2; drop index p1, p2; table indexes;
drop index c1, c3;
-- The order may differ, but not the operator class. A constraint's index can be attached to a plain one.
create index descending on c (a desc); create index pattern on c (b text_pattern_ops); alter table c add constraint pair unique (a, b);
create index pa on p (a); create index pb on p (b); create unique index pu on p (a, b); table indexes;
insert into p values (2, 'x'), (1, 'y'), (3, 'z'); select a from p order by a limit 2;
alter table c drop constraint pair; drop index pa, pb; drop index pu; drop index pu cascade; table indexes; table constraints;
alter table c add constraint single unique (a); alter table p add primary key (a); table indexes; insert into c values (null);
select attnotnull from pg_attribute where attrelid = 'c'::regclass and attname = 'a'; drop table p;
-- Attaching and detaching tables, on two levels.
create table p (a int, b int) partition by list (a); create index pa on p (a); create index pb on p (b);
create table m (b int, a int) partition by list (b); create table leaf partition of m for values in (1);
create index incomplete on only m (a); create index mb on m (b); create index leaf_own on leaf (b);
alter table p attach partition m for values in (1); table indexes; alter table p detach partition m; table indexes;
alter table p attach partition m for values in (1); drop index pa, pb; table indexes; drop table p;
-- Foreign keys
create table target (k int primary key); create table p (a int) partition by list (a); create table c partition of p default;
alter table c add constraint deferred foreign key (a) references target deferrable;
alter table p add constraint one foreign key (a) references target; alter table p add constraint two foreign key (a) references target;
alter table c add constraint own foreign key (a) references target; table constraints;
alter table c drop constraint deferred; alter table c drop constraint own; alter table p drop constraint one; insert into p values (1);
alter table p drop constraint two; alter table c add constraint own foreign key (a) references target;
alter table p add constraint one foreign key (a) references target; table constraints; alter table p drop constraint one; table constraints;
alter table c add constraint one foreign key (a) references target on delete cascade;
alter table p add constraint one foreign key (a) references target; table constraints; drop table p, target;
-- The bounds of a partition as a condition
create type mood as enum ('sad', 'fine', 'glad');
create table r (a int, b varchar(9), d date) partition by range (a, b, d);
create table r1 partition of r for values from (1, 'a', '2020-01-01') to (1, 'b', maxvalue);
create table r2 partition of r for values from (2, minvalue, minvalue) to (5, 'x', '2020-01-01');
create table r3 partition of r for values from (7, 'a', maxvalue) to (maxvalue, maxvalue, maxvalue);
create table r4 partition of r for values from (minvalue, minvalue, minvalue) to (-3, 'c', minvalue);
create table l (b varchar(9), n bigint not null) partition by list (b); create table l1 partition of l for values in ('it''s');
create table l2 partition of l for values in ('c', 'b', null); create table l3 (n bigint not null, b varchar(9)) partition by range (n);
alter table l attach partition l3 for values in ('e', 'd'); create table l31 partition of l3 for values from (1) to (5);
create table l32 partition of l3 for values from (5) to (9);
create table e (b text) partition by list (lower(b)); create table e1 partition of e for values in (null); create table e2 partition of e for values in ('x', 'y');
create table x (a int) partition by range ((a + 1)); create table x1 partition of x for values from (minvalue) to (maxvalue);
create table moods (m mood) partition by list (m); create table good partition of moods for values in ('fine', 'glad');
create table dl (a int) partition by list (a); create table dl0 partition of dl default; select pg_get_partition_constraintdef('dl0'::regclass);
create table dl1 partition of dl for values in (3, 1); create table dl2 partition of dl for values in (2, null);
create table dr (a int) partition by range (a); create table dr0 partition of dr default;
create table dr1 partition of dr for values from (5) to (9); create table dr2 partition of dr for values from (1) to (2);
select relname, pg_get_partition_constraintdef(oid) from pg_class where relnamespace = 'public'::regnamespace;
alter table r detach partition r1 concurrently; alter table r detach partition r2 concurrently; alter table r detach partition r3;
alter table l3 detach partition l31 concurrently; alter table l detach partition l2 concurrently; alter table l detach partition l3 concurrently;
alter table e detach partition e2 concurrently; alter table x detach partition x1 concurrently; alter table moods detach partition good concurrently;
create table h (a int) partition by hash (a); create table h0 partition of h for values with (modulus 2, remainder 0); alter table h detach partition h0 concurrently;
table constraints; select conname, pg_get_constraintdef(oid, true) from pg_constraint where conrelid = 'r2'::regclass;
insert into r1 values (1, 'a', '2019-01-01'); insert into r1 values (1, 'b', '2019-01-01'); insert into r2 values (5, 'x', '2020-01-01');
insert into r2 values (null, 'a', '2020-01-01'); insert into r3 values (0, 'a', null); insert into l2 values (null, 1); insert into l2 values ('z', 1);
insert into l31 values (5, 'e'); insert into l3 values (5, 'z'); insert into e2 values ('X'); insert into e2 values ('z'); insert into good values ('sad');
-- No check is added if those that exist imply it.
alter table r attach partition r2 for values from (2, minvalue, minvalue) to (5, 'x', '2020-01-01'); alter table r detach partition r2 concurrently;
alter table l attach partition l2 for values in ('b', 'c', 'q', null); alter table l detach partition l2 concurrently;
create table i (a bigint) partition by range (a); create table i1 (a bigint not null check (a between 2 and 4)); create table i2 (a bigint check (a in (5, 6)));
create table i3 (a bigint not null check (a >= 10 and a <= 20)); alter table i attach partition i1 for values from (1) to (5);
alter table i attach partition i2 for values from (5) to (10); alter table i attach partition i3 for values from (10) to (20);
alter table i detach partition i1 concurrently; alter table i detach partition i2 concurrently; alter table i detach partition i3 concurrently;
select conname from constraints;
