# The keys of a comqtt broker with everything on. The test fills in the words that begin with a dollar sign.
storage-way: $storage_way
storage-path: comqtt.db
bridge-way: 1
bridge-path: ./config/bridge-kafka.yml
pprof-enable: false
dashboard-enable: true
dashboard:
  secret-file: ./config/dashboard-secret
  users-file: ./config/dashboard-users.json

auth:
  way: 1
  datasource: 1
  conf-path: ./config/auth-redis.yml
  blacklist-path: ./config/blacklist.yml

mqtt:
  tcp: 127.0.0.1:$tcp
  ws: 127.0.0.1:$ws
  http: 127.0.0.1:$http
  tls:
    ca-cert:
    server-cert:
    server-key:
    zero-rtt: false
  options:
    client-write-buffer-size: 1024
    client-read-buffer-size: 1024
    sys-topic-resend-interval: 1
    inline-client: true
    capabilities:
      compatibilities:
        obscure-not-authorized: false
        passive-client-disconnect: false
        always-return-response: false
        restore-sys-info-restart: false
      maximum-message-expiry-interval: 86400
      maximum-session-expiry-interval: 4294967295
      maximum-client-writes-pending: 65535
      maximum-packet-size: 0
      receive-maximum: 1024
      topic-alias-maximum: 65535
      maximum-qos: 2
      retain-available: 1
      wildcard-sub-available: 1
      sub-id-available: 1
      shared-sub-available: 1
      minimum-protocol-version: 3

redis:
  options:
    addr: $redis
    username:
    password:
    db: 0
  prefix: comqtt

log:
  enable: true
  format: 0
  output: 2
  filename: ./logs/$name.log
  maxsize: 100
  max-age: 30
  max-backups: 10
  compress: true
  level: 0
