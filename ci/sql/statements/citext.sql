-- The string functions ignore case if their first argument is a citext.
create extension citext; create table word (w citext, t text); insert into word values ('aBc.AbC', 'b'), ('', ''), (null, 'x');
select replace(w, 'b', 'x'), replace(w, 'C.', '\&'), replace(w, t, 'x'), replace(t, 'B', 'x'), replace('ABC', 'b', 'x') from word;
select strpos(w, 'b'), strpos(w, 'Z'), position('b' in w), translate(w, 'ab', 'x'), strpos(w, w) from word;
select split_part(w, 'b', 2), split_part(w, '.', 1), split_part(w, 'b', 9), split_part(w, 'b', 0), split_part(w, 'b', -1) from word;
select regexp_replace(w, 'b', 'x'), regexp_replace(w, 'b', 'x', 'g'), regexp_replace(w, 'b', 'x', 'c') from word;
select regexp_match(w, '(b)(c)'), regexp_match(w, 'b.', 'c'), regexp_split_to_array(w, 'b'), regexp_split_to_array(w, 'b', 'c') from word;
select regexp_matches(w, 'b.', 'g') from word; select regexp_split_to_table(w, 'b') from word;
create view replaced as select replace(w, 'b', 'x') from word; set search_path = ''; table public.replaced;
