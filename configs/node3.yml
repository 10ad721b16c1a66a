# SPDX-License-Identifier: Apache-2.0
# Node 3 of a cluster of three on one machine:
#   corqtt --conf=configs/node3.yml
# On machines of their own all can have the same ports; then set bind-addr to the machine's address, members to the
# others', secret-file, auth.way, and mqtt.tcp to ":1883".
cluster:
  node-name: c03
  members: ["127.0.0.1:7946", "127.0.0.1:7947"]
  bind-port: 7948
mqtt:
  tcp: 127.0.0.1:1887
  ws: 127.0.0.1:1888
  http: 127.0.0.1:8082
