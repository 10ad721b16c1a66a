# Users and rules in PostgreSQL: corqtt --auth-way=1 --auth-ds=postgresql --auth-path=configs/auth/postgresql.yml
# postgresql.sql creates the tables. docs/auth-sources.md has an example, and configs/SETTINGS.md every key.

auth-mode: 1  # the key of a login: 0 no check, 1 user name, 2 client id
acl-mode: 1   # the key of a client's rules, with the same values

dsn:
  host: 127.0.0.1
  port: 5432
  schema: mqtt  # the database
  login-name: corqtt
  login-password:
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
