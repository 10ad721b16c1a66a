# SPDX-License-Identifier: Apache-2.0
# The settings of the image. Flags and CORQTT_* variables override them.
storage-path: /data/store
auth:
  # Every client is refused until `corqtt passwd` adds a user. CORQTT_AUTH_WAY=anonymous lets everybody in.
  way: username
  datasource: file
  conf-path: /data/users.yml
  users-optional: true
mqtt:
  tcp: ":1883"
  ws: ":1882"
  http: ":8080"
