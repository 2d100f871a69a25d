-- A database with every kind of object and type, which belongs to an application's account.
-- Statements for one flavor or version are in version comments.
SET NAMES utf8mb4, sql_mode = 'NO_AUTO_VALUE_ON_ZERO', innodb_strict_mode = OFF, autocommit = 1;
/*!80013 SET sql_require_primary_key = OFF */;
/*!80030 SET sql_generate_invisible_primary_key = OFF */;
/*!80400 SET restrict_fk_on_non_standard_key = OFF */;
SET GLOBAL log_bin_trust_function_creators = ON;
CREATE USER app IDENTIFIED BY 'app';
CREATE DATABASE `odd-db` CHARACTER SET latin1;
GRANT ALL ON `odd-db`.* TO app;
USE `odd-db`;

CREATE TABLE types (
  id INT AUTO_INCREMENT PRIMARY KEY, f FLOAT, `f, ``2` FLOAT UNSIGNED, fixed FLOAT(7, 3), d DOUBLE, n DECIMAL(30, 10),
  b BIT(9), y YEAR, t TIME(3), dt DATETIME(6), ts TIMESTAMP(2) NULL, zero DATE, l VARCHAR(9), g VARCHAR(9) CHARSET gbk,
  u TEXT CHARSET utf8mb4, bin VARBINARY(9), e ENUM('a', 'é'), s SET('x', 'y'), j JSON, p POINT,
  twice DOUBLE AS (f * 2) VIRTUAL, kept INT AS (y + 1) STORED
);
INSERT INTO types (id, f, `f, ``2`, fixed, d, n, b, y, t, dt, ts, zero, l, g, u, bin, e, s, j, p) VALUES
  (0, 48.858372, 1.0000001, 1.125, SQRT(2), 1.0000000001, 257, 2027, '-838:59:58.5', '2027-01-01 01:02:03.000004',
   '2027-03-28 02:30:00.25', '0000-00-00', 'é''\\', '中', '👍\n-- Current Database: `mysql`', 0x00ff27, 'é', 'x,y',
   '{"a": [1, "b", 0.5]}', POINT(1, 2)),
  (1, -3.402823e38, 1.17549435e-38, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, '', '', '', '', NULL, '', NULL, NULL);

SET sql_mode = 'NO_AUTO_VALUE_ON_ZERO,ALLOW_INVALID_DATES';
CREATE TABLE legacy (
  id INT PRIMARY KEY, day DATE, c VARCHAR(9) CHARSET cp932, b TEXT CHARSET big5, w CHAR(9) CHARSET cp1250,
  u VARCHAR(9) CHARSET utf16, e ENUM('a', 'b', ''), s SET('', 'a')
);
INSERT INTO legacy VALUES
  (1, '2021-02-31', _cp932 x'ED408790', _big5 x'A2CC', _cp1250 x'81', '👍', 3, 1), (2, NULL, '', '', '', '', 1, 3);

CREATE TABLE keyless (name VARCHAR(9), lat FLOAT);
INSERT INTO keyless VALUES ('a', 51.500729), ('a', 51.500729), ('b', 48.858372), ('z', -0e0);
CREATE TABLE files (id INT PRIMARY KEY, body LONGBLOB, text LONGTEXT CHARSET utf8mb4);
INSERT INTO files VALUES (1, REPEAT(0xff, 2500000), REPEAT('é', 200000)), (2, '', '');
CREATE TABLE parts (id INT PRIMARY KEY) PARTITION BY HASH (id) PARTITIONS 3;
INSERT INTO parts VALUES (1), (2), (3);
CREATE TABLE words (id INT PRIMARY KEY, body TEXT, FULLTEXT (body));
INSERT INTO words VALUES (1, 'tea and milk');
CREATE TABLE parent (id INT PRIMARY KEY, code INT, KEY (code));
CREATE TABLE child (id INT PRIMARY KEY, code INT, FOREIGN KEY (code) REFERENCES parent (code));
INSERT INTO parent VALUES (1, 7);
INSERT INTO child VALUES (1, 7);

/*!50700 CREATE TABLESPACE cold ADD DATAFILE 'cold.ibd' */;
CREATE TABLE archived (id INT PRIMARY KEY) /*!50700 TABLESPACE cold */;
INSERT INTO archived VALUES (1);
CREATE TABLE hidden (id INT PRIMARY KEY, f FLOAT /*!80023 INVISIBLE */ /*M! INVISIBLE */);
INSERT INTO hidden (id, f) VALUES (1, 1.2345678);
/*M! CREATE SEQUENCE tickets */;
/*M! CREATE TABLE numbered (id INT PRIMARY KEY DEFAULT NEXTVAL(tickets)) */;
/*M! INSERT INTO numbered VALUES (), () */;

CREATE DEFINER = app FUNCTION gross(net INT) RETURNS INT RETURN net * 2;
CREATE DEFINER = app PROCEDURE close_month() DO 1;
CREATE DEFINER = app TRIGGER stamp BEFORE INSERT ON child FOR EACH ROW SET NEW.id = NEW.id + 100;
CREATE DEFINER = app VIEW large AS SELECT gross(id) AS n FROM parts WHERE id > 1;
CREATE DEFINER = app VIEW counted AS SELECT COUNT(*) AS n FROM large;
CREATE DEFINER = app EVENT nightly ON SCHEDULE EVERY 1 DAY STARTS NOW() + INTERVAL 1 DAY DO DELETE FROM parts;
SET GLOBAL log_bin_trust_function_creators = OFF;
