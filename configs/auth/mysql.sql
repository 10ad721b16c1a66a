-- The tables that mysql.yml names, for MySQL and MariaDB. The broker needs SELECT on them.
-- To edit users and rules through the dashboard or the HTTP API, it also needs INSERT, UPDATE and DELETE.
-- To change users through the HTTP API, it also needs INSERT, UPDATE and DELETE.
-- User names are binary: a text column would let "ANN" and "ann " log in as "ann".

CREATE TABLE auth (
    id       BIGINT         NOT NULL AUTO_INCREMENT PRIMARY KEY,
    username VARBINARY(255) NOT NULL UNIQUE,
    password VARCHAR(255),                       -- in the form of password-hash
    allow    SMALLINT       NOT NULL DEFAULT 1,  -- 0 bars the user
    created  TIMESTAMP      NOT NULL DEFAULT CURRENT_TIMESTAMP,
    updated  TIMESTAMP      NULL ON UPDATE CURRENT_TIMESTAMP
) CHARACTER SET utf8mb4;

CREATE TABLE acl (
    id       BIGINT         NOT NULL AUTO_INCREMENT PRIMARY KEY,
    username VARBINARY(255) NOT NULL,
    topic    VARCHAR(1024)  NOT NULL,            -- a topic filter
    access   SMALLINT       NOT NULL DEFAULT 3,  -- 0 deny, 1 read, 2 write, 3 both
    created  TIMESTAMP      NOT NULL DEFAULT CURRENT_TIMESTAMP,
    updated  TIMESTAMP      NULL ON UPDATE CURRENT_TIMESTAMP,
    INDEX (username)
) CHARACTER SET utf8mb4 COLLATE utf8mb4_bin;
