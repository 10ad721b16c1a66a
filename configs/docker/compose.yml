# SPDX-License-Identifier: Apache-2.0
# A cluster of three nodes. In this folder:
#   openssl rand -hex 32 > cluster-secret
#   docker compose up --build --detach
# docs/containers.md says how to add a user.
name: corqtt

x-node: &node
  image: corqtt:0.8.0
  pull_policy: never
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  restart: unless-stopped
  # above drain-timeout
  stop_grace_period: 45s
  secrets: [cluster-secret]
  healthcheck:
    test: [CMD, /usr/bin/corqtt, health, --ready]
    interval: 10s
    timeout: 5s
    start_period: 60s

x-settings: &settings
  CORQTT_AUTH_WAY: ${CORQTT_AUTH_WAY:-username}
  CORQTT_AUTH_PATH: /etc/corqtt/users/users.yml
  CORQTT_CLUSTER_SECRET_FILE: /run/secrets/cluster-secret
  CORQTT_MEMBERS: node1:7946,node2:7946,node3:7946
  CORQTT_RAFT_DIR: /data/raft
  CORQTT_BOOTSTRAP_MAJORITY: "true"
  CORQTT_REPLACE_DEAD: "true"
  CORQTT_REPLICAS: ${CORQTT_REPLICAS:-3}

services:
  node1:
    <<: *node
    build:
      context: ../..
      dockerfile: configs/docker/Dockerfile
    environment:
      <<: *settings
      CORQTT_NODE_NAME: node1
      CORQTT_BIND_IP: 172.28.83.11
      CORQTT_RAFT_BOOTSTRAP: "true"
    networks:
      cluster:
        ipv4_address: 172.28.83.11
    ports: ["1883:1883", "127.0.0.1:8080:8080"]
    volumes: ["node1:/data", "users:/etc/corqtt/users"]

  node2:
    <<: *node
    environment:
      <<: *settings
      CORQTT_NODE_NAME: node2
      CORQTT_BIND_IP: 172.28.83.12
    networks:
      cluster:
        ipv4_address: 172.28.83.12
    ports: ["1885:1883", "127.0.0.1:8081:8080"]
    volumes: ["node2:/data", "users:/etc/corqtt/users"]

  node3:
    <<: *node
    environment:
      <<: *settings
      CORQTT_NODE_NAME: node3
      CORQTT_BIND_IP: 172.28.83.13
    networks:
      cluster:
        ipv4_address: 172.28.83.13
    ports: ["1887:1883", "127.0.0.1:8082:8080"]
    volumes: ["node3:/data", "users:/etc/corqtt/users"]

networks:
  cluster:
    ipam:
      config:
        # One-off containers get addresses from the upper half.
        - subnet: 172.28.83.0/24
          ip_range: 172.28.83.128/25

volumes:
  node1:
  node2:
  node3:
  users:

secrets:
  cluster-secret:
    file: ./cluster-secret
