-- This runs in a database of each kind of locale. See locales.py.
create extension citext; create extension pg_trgm; create extension unaccent;
create table word (id serial, t text, c char(8), v varchar(20) collate "C", de text collate "de-x-icu", ci citext);
insert into word (t)
  select unnest('{Zebra,apple,Apple,éclair,École,ecole,"a b",ab,a-c,Ångström,Œuvre,Ошибка,ошибка,ΣΟΦΙΑ,10,9,"",NULL}'::text[]);
update word set c = t, v = t, de = t, ci = t;
-- Case and classes.
select lower(t), upper(t), initcap(t || ' x' || t), t ilike 'é%', t ~* '^ош', t ~ '^\w+$', t ~ '[[:upper:]]', t ~ '\yl' from word;
select regexp_replace('naïve — café, 3 €', '\W+', '_', 'g'), regexp_match('Él és', '(\w+)\M\s(\S)'), 'Éé' ~* '^(é)\1$',
  'é' ~ '^[\w ]{1,255}$';
select regexp_split_to_array('a b¿c', '[[:space:][:punct:]]'), '"É"'::jsonb @@ '$ like_regex "é" flag "i"';
select ci = 'école', ci like 'ОШ%', strpos(ci, 'É'), replace(ci, 'ö', 'o') from word; select count(distinct ci) from word;
create table login (name citext primary key);
insert into login values ('Émile'), ('émile'), ('ÉMILE') on conflict do nothing returning name;
select * from login where name = 'éMile'; select * from login where name = any ('{ÉMILE}'::citext[]); create index on word (lower(t));
select upper('Straße'), lower('ΟΔΟΣ İ'), initcap('o''neil'), '+' ~ '[[:punct:]]', lower(v), lower(v collate "default"), upper(de) from word;
-- Text search and trigrams, with their indexes.
select to_tsvector('english', 'The “Budget” votes—Über café'), plainto_tsquery('simple', '«ÜBER» Straße'), websearch_to_tsquery('É -Ö');
select ts_headline('a “Über” b', 'über'::tsquery), show_trgm('Ошибка éa'), similarity('ошибка', 'Ошибки'),
  word_similarity('éclair', 'Éclairs ici');
create index on word using gin (t gin_trgm_ops); set enable_seqscan = off;
select t from word where t ilike '%ШИБ%'; select t from word where t % 'ошибка'; select t from word where lower(t) = 'école';
create table traced as select unnest('{ISIK,ışık,İzmir,ΟΔΟΣ,οδοσα}'::text[]) t; create index on traced using gin (t gin_trgm_ops);
select t from traced where t ilike 'ısık' collate "tr-x-icu"; select t from traced where t ilike 'οδος' collate "el-x-icu";
select t from traced where t ilike 'i_zmir' collate "de-x-icu"; reset enable_seqscan;
select unaccent('Crème Brûlée — ß, Łódź, ﬁ, Ёж, й, ά'), public.unaccent('public.unaccent', 'é'), 'unaccent'::regdictionary;
select unaccent('1½ cups, ¼ ¾ ⅐ ⅒ ⅓ ⅞ ⅟ ↉, 1⁄2, 20 ℃, 68 ℉, № 5, ℅ ℗ ℡, ™ ²');
select unaccent('x', 'é');
select normalize(U&'e\0301'), normalize('ﬁé', nfkd), 'é' is nfd normalized;
-- Order.
select t from word order by t; select c from word order by c desc; select v from word order by v; select de from word order by de;
select t from word order by t collate "C"; select v from word order by v collate "sv-x-icu";
select t from word order by t collate "default";
select left(de, 3) from word order by 1; select distinct de from word order by de; select ci from word order by ci, id;
select distinct on (t) t, id from word order by t, id; select de, count(*) from word group by de order by de;
select x from (select t collate "de-x-icu" x from word) s order by x; select de from word union select 'b' order by 1;
with w as materialized (select de from word) select de from w order by de; select array[t] from word order by 1;
select min(t), max(t), min(c), max(de), max(ci), min(v), greatest(min(de), 'B'), least('a', 'B') from word where t > 'A';
select array_agg(de order by de), string_agg(distinct t, ',' order by t), mode() within group (order by t) from word;
select rank('b') within group (order by de), percentile_disc(0.5) within group (order by de) from word;
select id, rank() over (order by de), max(de) over (order by id) from word order by id;
select t from word where t between 'a' and 'F'; select t from word where (de, id) > ('e', 0); select t from word where de < any ('{B,a}');
select t from word where t >= all (select t from word where id < 5);
select t from word where t in (select de from word) and t = any ('{ab}');
select v < de from word; select t collate "C" < t collate "de-x-icu" from word; select 1 collate "C";
select relname from pg_class where relname in ('word', 'word_id_seq', 'login') order by relname; select 'a' collate "nowhere";
-- Definitions keep their collations.
create domain german as text collate "de-x-icu"; create table named (n german check (n < 'Z'), i int collate "C");
create table named (n german check (n < 'Z')); insert into named values ('ä'), ('B'); select n from named order by n;
create view sorted as select t from word order by t collate "sv-x-icu" limit 9; select * from sorted order by t collate "C";
alter table word alter v type text collate "sv-x-icu"; select v from word order by v; alter table word alter de type text;
select attname, collname from pg_attribute join pg_collation c on c.oid = attcollation where attrelid = 'word'::regclass order by attnum;
select datcollate, datctype, current_setting('lc_collate') from pg_database where datname = current_database();
-- Distinct values are aggregated in the order of their collation.
select array_agg(distinct t), string_agg(distinct de, ',') from word;
-- Range partitions follow the collation of their key.
create table ranged (a text, n int) partition by range (a, n); create table low partition of ranged for values from (minvalue, minvalue) to ('b', 5);
create table middle partition of ranged for values from ('b', 5) to ('Z', 0); create table high partition of ranged for values from ('Z', 0) to ('ö', 0);
create table rest partition of ranged default; insert into ranged select a, n from unnest('{a,A,b,B,ä,é,z,Z,zz,ö,-c}'::text[]) a, unnest('{1,9}'::int[]) n;
select tableoid::regclass, * from ranged; select * from ranged where a = 'B'; select * from ranged where a in ('ä', 'z'); select * from ranged where a < 'B';
select * from ranged where a >= 'é' and a <= 'Z'; select * from ranged where a < 'b' collate "C"; select * from ranged where a > 'z' collate "sv-x-icu";
update ranged set a = 'C' where a = 'a' returning tableoid::regclass;
create table declared (a varchar) partition by range (a collate "de-x-icu"); create table early partition of declared for values from ('a') to ('M');
create table late partition of declared for values from ('l') to ('z'); create table late partition of declared for values from ('M') to ('z');
insert into declared values ('Ä'), ('m'), ('N') returning tableoid::regclass; insert into declared values ('Z'); select a from declared where a > 'M';
select pg_get_partkeydef('declared'::regclass); alter table declared detach partition early concurrently; insert into early values ('B'); insert into early values ('n');
create table foreign_order (a varchar collate "sv-x-icu"); alter table declared attach partition foreign_order default;
create table bytewise (a text) partition by range (a collate "C"); create table capitals partition of bytewise for values from ('A') to ('a');
insert into bytewise values ('Z'); insert into bytewise values ('b'); select a from bytewise where a > 'b';
