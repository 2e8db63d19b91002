-- A few rows with NULLs, ties and missing partners, for results that can be checked by eye.
CREATE TABLE team (id int PRIMARY KEY, name text NOT NULL);
INSERT INTO team VALUES (1, 'build'), (2, 'sales'), (3, 'empty');

CREATE TABLE person (id int PRIMARY KEY, name text NOT NULL, team_id int, boss_id int, salary int);
INSERT INTO person VALUES
  (1, 'ada', 1, NULL, 300),
  (2, 'bob', 1, 1, 200),
  (3, 'cy', 1, 1, 200),
  (4, 'dee', 2, 1, 150),
  (5, 'eve', 2, 4, NULL),
  (6, 'fay', NULL, 5, 100);
