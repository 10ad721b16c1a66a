redis-options:
  addr: $redis
  username:
  password:
  db: 0
auth-mode: 1
auth-prefix: comqtt-auth
acl-mode: 1
acl-prefix: comqtt-acl
password-hash: 0
hash-key:
