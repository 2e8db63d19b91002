-- Each line has a result that is defined up to row order, or exactly if it ends with ORDER BY.
select p.id, u.name from posts p join users u on u.id = p.user_id order by p.id desc limit 20
select p.id, u.name from posts p left join users u on u.id = p.user_id order by p.id limit 70 offset 5
select p.id, u.name from posts p join users u on u.id = p.user_id where u.team = 3 order by p.created desc, p.id limit 9
select id from users u where exists (select from posts p where p.user_id = u.id) order by id limit 10
select id from users u where not exists (select from posts p where p.user_id = u.id and p.rank > u.team) order by id desc limit 10
select id from users u where exists (select from posts p where p.rank = u.team and p.id > u.id * 20)
select id from users u where not exists (select from posts p where p.body = md5(u.id::text))
select id from posts where user_id in (select id from users where team = 2 and score > 110)
select id from posts where user_id not in (select id from users where team <> 2)
select s.id, count(*) from spans s join posts p on p.user_id between s.low and s.high group by 1
select s.id, p.id from spans s left join posts p on p.user_id >= s.low and p.user_id < s.high and p.rank = 0
select s.id, u.id from spans s join users u on lower(u.name) = 'user ' || s.low
select p.id, t.label from posts p join tags t on t.post_id = p.id and t.position = p.rank % 4 where p.id < 300
select count(*), count(x.id), count(y.id), sum(x.id + y.id) from posts x full join posts y on x.body = y.body and x.id = y.id + 900
select count(*), sum(x.id - y.id) from posts x join posts y on x.price = y.price and x.body = y.body
select count(*), count(y.id) from posts x left join posts y on x.weight = y.weight and x.body = y.body and x.id < y.id
select count(*) from posts x where exists (select from posts y where y.body = x.body and y.rank = x.rank + 1)
select count(*) from users x join users y on x.code = y.code and x.mood = y.mood
select u.id, p.id from users u full join posts p on p.id = u.id * 9 and p.rank in (select low from spans) where u.id < 20
select count(*) from users u, posts p where u.id = p.user_id and ((u.team = 1 and p.rank < 5) or (u.team = 2 and p.rank > 45))
select u.team, t.label, count(*) from tags t, users u, posts p, spans s where t.post_id = p.id and p.user_id = u.id and s.id = u.team group by 1, 2
select u.id, s.id, p.id from users u left join spans s on s.id = u.team + 8 join posts p on p.user_id = u.id where coalesce(s.low, 0) < 300 and p.rank = 7
select u.id, v.total from users u join (select user_id, sum(rank) total from posts group by 1) v on v.user_id = u.id where u.id < 5
select s.id, v.shout from spans s left join (select p.id, upper(u.name) shout from posts p join users u on u.id = p.user_id) v on v.id = s.low
select s.id, v.id from spans s join (select id from users union all select id from posts) v on v.id = s.high
select u.id, count(p.id), max(p.created) from users u left join posts p on p.user_id = u.id group by u.id order by u.id limit 12
select user_id, count(*), sum(price), avg(price), min(body), max(weight) from posts group by 1 order by 1 desc nulls first limit 30
select rank, count(*), count(user_id), sum(user_id), avg(id), sum(price) filter (where price < 9), bool_or(weight > 1), max(created) from posts group by 1
select team, sum(score), avg(score * (1 - p.rank / 100.0)), min(code) = min(code) from users u join posts p on p.user_id = u.id group by 1
select count(*), sum(rank), avg(rank), min(body), sum(1 / rank) filter (where rank <> 0) from posts where body like '%a%b%'
select count(*), sum(price), avg(price), max(id) from posts where rank > 99
select sum(weight), avg(weight), count(distinct price), string_agg(rank::text, ',' order by id) from posts
select min(id), max(id), min(user_id), max(user_id), max(created) from posts
select min(id), max(user_id) from posts where rank = 77
select id, (select count(*) from posts p where p.user_id = u.id), (select max(rank) + 1 from posts p where p.user_id = u.id and p.id < 900) from users u
select id, (select sum(price) from posts p where p.user_id = u.id) from users u order by score, id limit 15
select id from posts p where rank > (select 1.9 * avg(rank) from posts o where o.user_id = p.user_id)
select id, (select sum(100 / rank) from posts p where p.id = u.id) from users u where id < 50
select id from posts where weight > (select avg(weight) from posts) and rank = 1
select id, body, price from posts order by body desc, price nulls first, id
select id from posts order by weight, body, id desc limit 25 offset 3000
select id from posts order by created desc, rank, id limit 11
select code, mood::text as name from users order by mood desc, code, length(code::text), id
select distinct user_id from posts order by user_id limit 8
select distinct on (user_id) user_id, id from posts order by user_id, id desc limit 8
select distinct body from posts
select id from users union all select user_id from posts order by 1 desc limit 30
select id from users union select user_id from posts order by 1 limit 30
select user_id from posts except all select id from users
select id, sum(rank) over (order by id rows 2 preceding) from posts order by id limit 5
select id, row_number() over (partition by body order by id) from posts
select rank, user_id % 3, count(*) from posts group by rollup (1, 2)
with recursive r as (select 2::bigint id union select p.id from r join posts p on p.user_id = r.id where p.id < 700) select count(*), sum(id) from r
select u.id, l.id from users u, lateral (select id from posts p where p.user_id = u.id order by id desc limit 2) l order by u.id, l.id limit 9
select sum(id * id * id * id * id * id) from posts where id > 4000
select count(*) from posts where case when rank = 0 then false else 100 / rank > 3 end
select count(*) from posts where 100 / rank > 3
select e.id, e.kind, p.rank from events e join posts p using (id) where e.id < 4000 order by e.id desc limit 12
select kind, count(*), min(id) from events where id > 1000 group by 1
select min(id), max(id) from events
select s.id, e.kind from spans s join events e on e.id = s.low * 5
select id from users u where exists (select from posts p where p.rank = u.id and p.weight > 1) or team = 8
select id, not exists (select 1 from posts p where p.rank = u.team and p.body > 'f') from users u where id < 40 or score < 5
select count(*), count(p.id) from users u left join posts p on p.id = u.id and exists (select from spans s where s.low = p.user_id)
select count(*) from users u left join posts p on p.id = u.id and exists (select from spans s where s.low = p.user_id and 1 = 0)
select u.id, l.id from users u left join lateral (select * from spans s where s.low = u.id and s.high > 50) l on l.id > 2
select count(*), max(id) from posts where rank > 3 and null
select p.*, u.code from posts p join users u on u.id = p.user_id where p.id = 9
select u.name, p.price * 2 from users u, posts p where p.id = 9 and u.id = p.user_id and u.team >= p.rank
select p.id, u.mood::text, s.low from posts p left join users u on u.id = p.user_id left join spans s on s.id = u.team where p.id = 2
select p.id, u.mood::text, s.low from posts p left join users u on u.id = p.user_id join spans s on s.id = u.team where p.id = 5 order by 3 limit 1
select p.id, u.name from posts p left join users u on u.id = p.user_id and u.team > 99 where p.id = 9 and u.id is null
select p.id, u.name from posts p left join users u on u.id = 3 and p.rank < 0 where p.id = 9
select p.id, u.name from posts p left join users u on u.id = p.user_id and p.id = 9 where p.id < 11
select p.id, t.label from tags t right join posts p on t.post_id = p.id and t.position = 1 where p.id = 4
select u.id, e.kind from users u join events e on e.id = u.id where u.id = 3
select id, name, low from users u join spans s using (id) where u.id = 3 and u.id = 4
select id, name, low from users u join spans s using (id) where u.id = 3 limit 0
select id, (select u.name from users u, spans s where u.id = p.user_id and s.id = u.team limit 1) from posts p where id < 9
select array(select (select count(*) from posts where user_id = u) from unnest(array[3, 9000, 2, 1, 7]) u)
