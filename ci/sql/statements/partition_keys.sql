-- Foreign keys to a partitioned table
create table shop (region int, id int, code text, primary key (region, id), unique (code, region)) partition by list (region);
create table north partition of shop for values in (1); create table south (code text, id int not null, region int not null);
alter table shop attach partition south for values in (2, 3); insert into shop values (1, 1, 'a'), (1, 2, 'b'), (2, 1, 'c'), (3, 1, 'd');
create table sale (region int, shop int, foreign key (region, shop) references shop on update cascade on delete cascade);
insert into sale values (1, 1), (1, 2), (2, 1), (3, 1), (null, 7); insert into sale values (2, 2); insert into sale values (9, 1);
update shop set id = 5 where region = 2; update south set id = 6 where region = 3; table sale;
update shop set region = 2 where code = 'a'; table sale; delete from north; delete from shop where region = 3 and id = 6; table sale;
create table label (code text, region int) partition by hash (region); insert into shop values (1, 1, 'e');
create table label0 partition of label for values with (modulus 2, remainder 0);
create table label1 partition of label for values with (modulus 2, remainder 1); insert into label values ('a', 2), ('x', 1);
alter table label add constraint known foreign key (code, region) references shop (code, region); update label set code = 'e' where region = 1;
alter table label add constraint known foreign key (code, region) references shop (code, region) on delete set null deferrable;
insert into label values ('c', 1); insert into label values ('c', 2); delete from shop where code = 'never';
begin; set constraints known deferred; insert into label values ('f', 1); insert into shop values (1, 9, 'f'); commit; table label;
create function fails(sql text) returns text language plpgsql
  as $$ begin execute sql\; return 'no'\; exception when others then return sqlstate\; end $$;
select fails('update shop set code = code || code'), fails('update south set code = null'), fails('alter table shop detach partition south');
truncate north; drop table north; create table east partition of shop for values in (4); insert into sale values (4, 1);
insert into east values (4, 1); insert into sale values (4, 1); delete from east; alter table shop detach partition east; table sale;
drop table north cascade; insert into sale values (9, 9); insert into label values ('z', 9); drop table shop;
create table node (id int primary key, parent int references node on delete cascade) partition by range (id);
create table low partition of node for values from (0) to (10); create table high partition of node default;
insert into node values (1, null), (11, 1), (2, 11), (12, 12); insert into node values (3, 4); delete from node where id = 1; table node;
drop table node;
