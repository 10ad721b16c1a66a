# What a comqtt node has beside the keys of broker.yml.
cluster:
  discovery-way: 0
  node-name: $name
  bind-addr: 127.0.0.1
  bind-port: $gossip
  advertise-addr:
  advertise-port: 0
  members: [127.0.0.1:$seed]
  queue-depth: 10240
  raft-impl: 0
  raft-port: 8946
  raft-dir: data/$name
  raft-bootstrap: $bootstrap
  raft-log-level: error
  grpc-enable: true
  grpc-port: $grpc
  http-port: $http
  inbound-pool-size: 40960
  outbound-pool-size: 40960
  inout-pool-nonblocking: false
  nodes-file-dir: ""
