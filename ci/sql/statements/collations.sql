-- ICU's options.
create collation numbers (provider = icu, locale = 'en-US-u-kn-true'); create collation capitals (provider = icu, locale = 'und-u-kf-upper-kn');
create collation loose (provider = 'icu', locale = 'de-u-ka-shifted', deterministic = true); create collation bytes from "C"; create collation again from numbers;
create collation numbers from "C"; create collation if not exists numbers from "C"; create collation bad from "default"; create collation bad from nosuch;
create collation bad (provider = nosuch, locale = 'C'); create collation bad (provider = icu); create collation bad (locale = 'xx_YY'); create collation bad (a = 1);
create collation bad (locale = 'C', locale = 'C'); create collation encoded (provider = icu, locale = 'sv_SE.utf8'); select 'z' < 'ä' collate encoded;
create table release (v text collate numbers unique, w text); insert into release select v, v from unnest('{1.10,1.9,1.09,a-c,ab,A2,a2,a10,B}'::text[]) v;
select v from release order by v; select w from release order by w collate capitals; select w from release order by w collate public.loose;
select v from release order by v collate bytes; select min(v), max(w collate again), count(*) filter (where v < 'a10') from release; insert into release values ('1.9');
select collname, collprovider, collcollate, collisdeterministic from pg_collation where collnamespace <> 11;

-- Stored definitions follow a collation, and keep it from being dropped.
create index by_capitals on release (w collate capitals); create index by_bytes on release (w collate "C"); create domain version as text collate again;
create view sorted as select w from release order by w collate loose limit 5; create schema s; alter collation capitals set schema s; alter collation loose rename to lax;
set enable_seqscan = off; select w from release where w collate s.capitals > 'a2'; select v from release order by v desc limit 3; reset enable_seqscan;
table sorted; select indexdef from pg_indexes where tablename = 'release'; comment on collation lax is 'No punctuation';
select collname from pg_collation where oid in (select attcollation from pg_attribute where attrelid = 'release'::regclass union select typcollation from pg_type where typname = 'version');
ann: drop collation bytes; select 'a2' < 'a10' collate numbers;
drop collation numbers; drop collation s.capitals; drop collation lax; drop collation again; drop collation bytes; drop collation if exists bytes;
drop collation numbers, s.capitals, lax, again cascade; select * from release where w = 'B'; select indexname from pg_indexes where tablename = 'release'; table sorted;
create collation own from "C"; create table shown (a text, b text collate "de-x-icu", c varchar collate own, d text collate "default", e int);
select column_name, collation_catalog = current_database(), collation_schema, collation_name from information_schema.columns where table_name = 'shown' order by 1;
create domain d_own as text collate own; create domain d_plain as text; create domain d_list as text[] collate "C"; create type pair as (a text collate "de-x-icu", b text, c int);
select domain_name, collation_catalog = current_database(), collation_schema, collation_name from information_schema.domains where domain_name like 'd\_%' order by 1;
select attribute_name, collation_schema, collation_name from information_schema.attributes where udt_name = 'pair' order by 1;
select object_name, collation_schema, collation_name from information_schema.element_types where object_name = 'd_list';
