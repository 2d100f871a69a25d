INSERT INTO numbers (id, medium) VALUES (1, -1);
UPDATE numbers SET tiny = NULL, flag = 2, big = 18446744073709551615, whole = NULL, single = 1e10,
  wide = 0.0001, one = 0, bits = NULL, computed = NULL, sized = 1.1;
UPDATE numbers SET id = 2;
INSERT INTO times (dr, tsn) VALUES ('1500-03-01', '2001-09-09 01:46:40');
UPDATE times SET y = 0, d = 0, dr = 0, dd = 0, t = NULL, dt = '2024-00-00', dt6 = 0, dtc = NULL, ts = 0,
  tsc = NULL, tsn = 0, tsp = 0;
UPDATE times SET d = '0001-01-01', dr = '0070-01-01', dd = '0100-01-01', dn = '0000-01-01',
  dt = '0001-01-01 01:02:03', dt6 = '0069-12-31 00:00:00.5';
INSERT INTO texts (id, mt, jr) VALUES ('żółw 🐢', '', '{}'), (x'011b1f7f225c2f0a', 'a', 'null');
UPDATE texts SET c = NULL, t = '🐢', bl = x'ff', e = 3, s = 3, j = '{"bb": 1.0, "c": ["\\n", 1e20]}',
  p = POINT(1, 2.5), g = POINT(3, 4) WHERE mt = '';
UPDATE texts SET id = '🐇\\"' WHERE mt = '';
UPDATE texts SET id = 'a' WHERE mt = 'a';
DELETE FROM texts WHERE mt = 'a';
INSERT INTO `1 ä-$` VALUES (0, 0, 'a', 'x', 1, 0, 0, 0, 0, 0),
  (20240229, 20240229010203.5, 'ab', 2, -2.5, 2024, 18446744073709551615, 257, 20240229010203, -10203);
UPDATE `1 ä-$` SET n = 2 WHERE e = 2;
INSERT INTO reals VALUES (0, 0), (1, 1), (0.1, 0.001), (1e7, 9999999), (-1.5e-10, 123456789.125);
INSERT INTO unique_key VALUES (65535, 1);
INSERT INTO nullable_key VALUES (1, 1), (2, NULL);
INSERT INTO no_key VALUES (NULL), (1);
UPDATE no_key SET v = 2 WHERE v = 1;
INSERT INTO altered (id) VALUES (1);
ALTER TABLE altered ALTER v SET DEFAULT 3, ALTER w DROP DEFAULT, ADD n VARCHAR(5) NOT NULL DEFAULT 'n' FIRST;
INSERT INTO altered (id, w) VALUES (2, 2);
ALTER TABLE altered MODIFY v BIGINT NOT NULL, CHANGE w x INT DEFAULT 4, RENAME COLUMN n TO m;
INSERT INTO altered (id, v) VALUES (3, 3);
CREATE INDEX i ON altered (v);
CREATE TABLE copied LIKE altered;
RENAME TABLE copied TO renamed;
INSERT INTO renamed (id, v) VALUES (4, 4);
DROP TABLE renamed;
INSERT INTO spellings (e, s) VALUES (2, 1);
