# Users and rules in MySQL or MariaDB: corqtt --auth-way=1 --auth-ds=mysql --auth-path=configs/auth/mysql.yml
# mysql.sql creates the tables. docs/auth-sources.md has an example, and configs/SETTINGS.md every key.

auth-mode: 1  # the key of a login: 0 no check, 1 user name, 2 client id
acl-mode: 1   # the key of a client's rules, with the same values

dsn:
  host: 127.0.0.1
  port: 3306
  schema: mqtt  # the database
  login-name: corqtt
  login-password:
  charset: utf8mb4
  sslmode: prefer
  max-open-conns: 20
  max-idle-conns: 5

auth:
  table: auth
  user-column: username
  password-column: password
  allow-column: allow
  password-hash: auto

acl:
  table: acl
  user-column: username
  topic-column: topic
  access-column: access
