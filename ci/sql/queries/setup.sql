create table a (id int primary key, i int, j bigint, n numeric(6,2), f float8, t text, v varchar(5), c char(3), b bool, d date)
create table b (id int, i int, j bigint, n numeric(6,2), f float8, t text, v varchar(5), c char(3), b bool, d date, primary key (id))
create table c (id int, i int, j bigint, n numeric(6,2), f float8, t text, v varchar(5), c char(3), b bool, d date)
create table e (id int, i int, j bigint, n numeric(6,2), f float8, t text, v varchar(5), c char(3), b bool, d date)
insert into b select g, nullif(g % 7, 3), nullif(g % 11 - 2, 5), nullif(g % 9, 4) / 2.0 - 1, nullif(g % 5, 2) / 4.0, (array['a', 'B', '', 'ab', 'a rather long value'])[g % 6], (array['a', 'ab', 'é'])[g % 4], (array['a', 'ab ', 'B'])[g % 5], nullif(g % 3, 2) = 1, date '2020-02-26' + nullif(g % 8, 1) from generate_series(1, 40) g
insert into a select id / 5, i, j, n, id % 3, t, v, v, b, d from b where id % 5 = 0
insert into c select id % 4, i, j, n, f, t, v, c, b, d from b where id < 7 union all select * from b where id < 3
create index on b (i, j)
create index on b (t)
create index on b (n)
create view w as select a.id, b.i, a.j + 1 as j, b.n, a.f, b.t, a.v, b.c, a.b, b.d from a left join b on b.id = a.j
create table big (id int primary key, parent int, label text)
insert into big select g, g / 3, 'the label of row ' || g % 1500 from generate_series(1, 3000) g
create index on big (parent)
