create table p (id int primary key, code text unique, other int); insert into p values (1, 'a'), (2, 'b'), (3, 'c'), (4, null);
create table bad (a int references nosuch); create table bad (a int references p (other)); create table bad (a text references p);
create table bad (a int, b int, foreign key (a, b) references p); create table bad (a int references bad);
create table c (id bigint references p, code varchar(5) references p (code) on update cascade on delete set null);
insert into c values (1, 'b'), (null, 'c'), (null, null); insert into c values (9); insert into c values (1, 'z'); update c set id = 9;
delete from p where id = 1; update p set id = 9 where id = 1; update p set id = id, other = 1; update p set code = 'too long' where id = 2;
update p set code = 'x' where id = 2; delete from p where id = 3; select * from c;
truncate p; drop table p; alter table p drop constraint p_pkey; alter table p drop code; alter table p alter id type int using id + 100;
alter table p alter id type text; begin; truncate p cascade; select * from c; rollback; begin; truncate c, p; rollback;
alter table p drop constraint p_pkey cascade; insert into c values (9); alter table p add primary key (id);
alter table c add foreign key (id) references p; alter table c add foreign key (id) references p not valid; insert into c values (8);
update c set code = null; alter table c validate constraint c_id_fkey; drop table p cascade; insert into c values (8, 'q'); drop table c;
-- NO ACTION accepts a replacement row, RESTRICT does not
create table p (id int primary key); insert into p values (1), (2), (3);
create table c (a int references p, b int references p on update restrict, d int default 1 references p on delete set default);
insert into c values (1, 1, null); update p set id = id - 1; update c set b = null; update p set id = id - 1;
update c set a = null, d = 2; delete from p where id = 2; select * from c; delete from p where id = 1; drop table p, c;
-- Composite keys
create table p (a int, b text, primary key (a, b)); insert into p values (1, 'x'), (2, 'y'), (1, 'y');
create table c (b text, a int, foreign key (b, a) references p (b, a) on delete cascade on update cascade); create index on c (a, b);
create table f (a int, b text, foreign key (a, b) references p match full); create index on f (a, b);
insert into c values ('x', 1), ('y', 2), ('y', 1), ('z', null); insert into c values ('x', 2);
insert into f values (null, null); insert into f values (1, null);
delete from p where b = 'x' or a = 2; update p set a = 5; select * from c; drop table c, f, p;
-- Self references
create table tree (id int primary key, parent int references tree on delete cascade on update cascade);
insert into tree values (2, 1), (1, 1), (3, 2), (4, 3), (5, null); update tree set id = id + 10; select * from tree;
delete from tree where id = 12; select * from tree; create index on tree (parent);
insert into tree select g, case when g < 200 then 15 else g / 2 end from generate_series(100, 1500) g; delete from tree where id = 15; table tree;
-- Deferred checks
create table p (id int primary key);
create table c (id int constraint later references p deferrable initially deferred, b int constraint sooner references p deferrable);
insert into c values (1); begin; insert into c values (1); insert into p values (1); commit;
begin; insert into c values (2); commit; select * from c;
begin; insert into c values (2); delete from c where id = 2; delete from p; insert into p values (1); commit;
begin; delete from p; commit;
begin; insert into c values (2); set constraints all immediate; rollback;
begin; insert into c values (1, 2); rollback;
begin; set constraints sooner deferred; insert into c values (1, 2); set constraints later immediate; commit;
begin; savepoint s; insert into c values (2); rollback to s; commit;
begin; insert into c values (2); savepoint s; insert into p values (2); set constraints all immediate; rollback to s; commit;
begin; insert into c values (1); alter table c add x int; rollback;
begin; insert into c values (1); set constraints later immediate; alter table c drop constraint later; commit;
begin; set constraints nosuch deferred; rollback; begin; set constraints p_pkey deferred; rollback;
-- An equal key with another representation cascades
create table n (k numeric primary key, r numeric references n on update cascade); insert into n values (1, 1); update n set k = 1.0; table n;
