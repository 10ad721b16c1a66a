# Users and rules in Redis: corqtt --auth-way=1 --auth-ds=redis --auth-path=configs/auth/redis.yml
# docs/auth-sources.md has an example, and configs/SETTINGS.md every key.

auth-mode: 1  # the key of a login: 0 no check, 1 user name, 2 client id
acl-mode: 1   # the key of a client's rules, with the same values

redis-options:
  addr: 127.0.0.1:6379  # or redis://... or rediss://...
  username:
  password:
  db: 0

auth-prefix: comqtt:auth  # HSET comqtt:auth ann '{"password":"STORED","allow":true}'
acl-prefix: comqtt:acl    # HSET comqtt:acl:ann 'plant/#' 3
password-hash: auto

timeout: 5s
cache: {ttl: 60s, negative-ttl: 5s, size: 100000}
