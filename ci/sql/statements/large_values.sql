create function noise(seed text, bytes int) returns text language sql immutable
  as $$ select left(string_agg(encode(sha512((seed || g)::bytea), 'base64'), ''), bytes) from generate_series(0, bytes / 88) g $$;
create table doc (id int primary key, n int not null default 0, body text not null, extra jsonb, tags text[], size int generated always as (length(body)) stored);
insert into doc (id, body) select bytes, noise('a', bytes) from unnest(array[1990, 1997, 1998, 8190, 12000, 32764, 32765, 65532, 70000]) bytes;
insert into doc (id, body, extra, tags) values (1, repeat('ab', 4000), jsonb_build_object('k', repeat('v', 50000), 'n', 1.0), array_fill('tag'::text, '{900}'))
  returning md5(body), extra -> 'n', cardinality(tags);
create view digests as select id, n, size, md5(body) b, md5(extra::text) e, md5(tags::text) t from doc;
table digests order by id; select md5(body) from doc where id = 70000; select id from doc where body like '%abab' or extra ? 'k';
update doc set n = n + 1; update doc set extra = jsonb_set(extra, '{n}', '1.00') where id = 1; select extra -> 'n' from doc where id = 1;
update doc set tags = null where id = 1; update doc set body = null where id = 70000; update doc set n = null where id = 70000;
update doc set id = -id where id > 60000 returning md5(body); update doc set body = reverse(body) where id in (1998, 32765); table digests order by id;
update doc set n = other.size from doc other where other.id = 12000 and doc.id < 0 returning md5(doc.body), md5(other.body);
begin; update doc set body = noise('b', 40000) where id = 1; savepoint s; update doc set body = noise('c', 40000) where id = 1; rollback to s;
update doc set n = 5 where id = 1; select md5(body) from doc where id = 1 for update; commit; table digests order by id;
begin; declare c cursor for select id, md5(body) from doc order by id; fetch c; delete from doc where id = -65532 returning md5(body); fetch c; rollback;
begin; update doc set body = noise('d', 40000) where id = 12000; declare c cursor for select md5(body) from doc order by id for update; fetch all c; commit;
insert into doc (id, body) values (12000, 'x'), (2, noise('e', 40000)) on conflict (id) do update set n = length(doc.body) returning id, n, md5(body);
merge into doc using (values (2), (32764)) v (id) on v.id = doc.id when matched and v.id = 2 then delete when matched then update set body = body || 'x';
with moved as (delete from doc where id = 32764 returning body) update doc set extra = (select to_jsonb(body) from moved) where id = 32765;
table digests order by id;
create unique index on doc (md5(body)); create index concurrently on doc (right(body, 3)); create index on doc (n) include (tags);
insert into doc (id, body) values (3, noise('a', 70000)); update doc set n = 6 where id = 32765; set enable_seqscan = off;
select id from doc where md5(body) = md5(noise('a', 70000)); select id from doc where right(body, 3) = right(noise('d', 40000), 3); reset enable_seqscan;
alter table doc add check (length(body) < 70000); alter table doc add check (length(body) + n <= 200000); update doc set n = 150000 where id < 0;
create table log (old_digest text, new_digest text);
create function note() returns trigger language plpgsql as 'begin insert into log values (md5(old.body), md5(new.body)); return new; end';
create trigger a before update on doc for each row execute function note(); create trigger b after update or delete on doc for each row execute function note();
update doc set n = 7 where id < 0; delete from doc where id = 12000; table log order by 1, 2; table digests order by id;
create materialized view copied as select id, body from doc; create unique index on copied (id); update doc set body = body || 'y' where id = -65532;
refresh materialized view concurrently copied; select id, md5(body) from copied order by id; drop view digests;
alter table doc add flag bool default true, alter n type numeric, drop extra; analyze doc; select id, flag, md5(body) from doc order by id;

create table regional (region text, id int, body text, primary key (region, id)) partition by list (region);
create table east partition of regional for values in ('e'); create table west (body text, id int not null, region text not null);
alter table regional attach partition west for values in ('w');
create table attachment (region text, id int, file text not null, foreign key (region, id) references regional on update cascade on delete set null);
insert into regional values ('e', 1, noise('f', 40000)), ('w', 2, noise('g', 40000)); insert into attachment values ('w', 2, noise('h', 40000));
update regional set id = id + 10; update regional set region = translate(region, 'ew', 'we'); select region, id, md5(body) from regional order by id;
select md5(body) from regional where region = 'w' and id = 11 for update; select region, id, md5(file) from attachment;
update regional set body = null where region = 'w'; delete from regional where id = 12; select region, md5(file) from attachment; table regional;

create table booking (during int4range, note text, unique (during) deferrable, exclude using gist (during with &&));
insert into booking values ('[1,3)', noise('i', 40000)), ('[5,7)', noise('j', 40000)); update booking set during = '[2,4)' where during @> 5;
update booking set during = '[3,4)' where during @> 5; select during, md5(note) from booking order by 1;
create function rewrite() returns int language sql as 'update booking set note = noise(''k'', 40000); select 1';
update booking set during = int4range(rewrite(), 2) where during @> 1;
do $$ begin execute (select format('create table wide (%s)', string_agg('c' || g || ' text', ', ')) from generate_series(1, 300) g);
  execute (select format('insert into wide select %s from noise(''l'', 8000) v', string_agg('v', ', ')) from generate_series(1, 300) g); end $$;
update wide set c1 = 'x'; select c1, md5(c2), md5(c300) from wide;
