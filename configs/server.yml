# Settings of corqtt. Remove the # before a key to set it; the values are examples. Then run
#   sudo -u corqtt env -C /var/lib/corqtt corqtt --conf=/etc/corqtt/corqtt.yml --check
#   sudo systemctl restart corqtt
# As it is, the broker serves only this machine. "corqtt --help=yaml" prints every key with its default,
# and /usr/share/doc/corqtt/docs/secure.md sets up TLS, users and rules.

# Users and their rules, which "corqtt passwd /etc/corqtt/users/mqtt.yml USER" writes.
# Create the folder first: sudo install -d -o corqtt -g corqtt /etc/corqtt/users
#auth:
#  way: username
#  datasource: file
#  conf-path: /etc/corqtt/users/mqtt.yml

#mqtt:
#  # These take the place of the default listeners.
#  listeners:
#    - {kind: tls, address: ":8883"}
#  tls:
#    server-cert: /etc/corqtt/server.pem
#    server-key: /etc/corqtt/server.key
#  # The dashboard, the HTTP API and the metrics.
#  http: 127.0.0.1:8080
#  limits:
#    memory-max: 1GiB

# Threads for clients.
#shards: 2

#log:
#  level: warn
