# SPDX-License-Identifier: Apache-2.0
# Node 1 of a cluster of three on one machine:
#   corqtt --conf=configs/node1.yml
# On machines of their own all can have the same ports; then set bind-addr to the machine's address, members to the
# others', secret-file, auth.way, and mqtt.tcp to ":1883".
cluster:
  node-name: c01
  # founds the cluster once another node answers that it has none
  raft-bootstrap: true
  members: ["127.0.0.1:7947", "127.0.0.1:7948"]
  bind-port: 7946
mqtt:
  tcp: 127.0.0.1:1883
  ws: 127.0.0.1:1882
  http: 127.0.0.1:8080
