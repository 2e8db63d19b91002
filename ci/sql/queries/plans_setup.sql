create type mood as enum ('sad', 'fine', 'glad')
create table users (id int primary key, name text not null, team int, score numeric(8,2), code char(4), mood mood, joined date)
create table posts (id bigint primary key, user_id int, rank int, price numeric, weight float8, body text, created timestamp)
create table tags (post_id bigint, position int, label varchar(9), primary key (post_id, position))
create table spans (id int primary key, low int, high int)
insert into users select g, 'user ' || g * 37 % 500, nullif(g % 9, 0), g * 7 % 1000 / 8.0, left(md5((g % 40)::text), g % 5), (array['sad', 'fine', 'glad'])[g % 4]::mood, date '2020-01-01' + g % 90 from generate_series(1, 600) g
insert into posts select g, nullif(g * g % 701, 4), g * 13 % 50, case g % 97 when 0 then 1e25 when 1 then 'NaN' when 2 then null else round(g % 31 / 7.0, g % 4) end, g % 17 / 4.0 - 2, repeat(md5((g % 900)::text), 1 + g % 3), timestamp '2021-01-01' + g / 3 * interval '1 hour' from generate_series(1, 5000) g
insert into tags select g * 2, p, 'tag' || (g + p) % 23 from generate_series(1, 900) g, generate_series(1, 3) p where (g + p) % 4 <> 0
insert into spans select g, g * 31 % 690, g * 31 % 690 + g % 4 from generate_series(1, 12) g
create index on users (team)
create index on users (lower(name))
create index on posts (user_id)
create index on posts (created)
create table events (gone int, id int, kind text, primary key (id)) partition by range (id)
alter table events drop gone
create table events_low partition of events for values from (0) to (1500)
create table events_high (kind text, id int primary key) partition by hash (id)
create table events_even partition of events_high for values with (modulus 2, remainder 0)
create table events_odd partition of events_high for values with (modulus 2, remainder 1)
alter table events attach partition events_high for values from (1500) to (9000)
insert into events select g, 'kind ' || g % 7 from generate_series(1, 4500) g
