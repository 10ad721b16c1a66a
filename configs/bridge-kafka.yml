# The Kafka bridge. Start the broker with
#   bridge-way: 1
#   bridge-path: configs/bridge-kafka.yml
# docs/kafka.md describes the records and every key. Lines that are commented out show defaults or examples.

kafka-options:
  brokers: [localhost:9092]
  topic: mqtt-events
  # false: PUBACK and PUBREC wait until the record is in the broker's store. true: nobody waits.
  async: false
  # 0 least bytes, 1 round robin, 2 FNV-1a hash, 3 CRC-32 hash. With keep-order, 0 and 1 work as 2.
  balancer: 2
  # 0, 1 or -1. The bridge always waits for all in-sync replicas, which satisfies each.
  required-acks: -1
  # 0 none, 1 gzip, 2 snappy, 3 lz4, 4 zstd
  compression: 0
  # seconds per request
  write-timeout: 10
  # tls: {} trusts the system's authorities.
  #tls: {ca-cert: ca.pem, client-cert: client.pem, client-key: client.key}
  # mechanism: plain, scram-sha-256 or scram-sha-512
  #sasl: {mechanism: scram-sha-256, username: bridge, password-file: kafka.secret}

# An empty list takes everything. A rule also takes everything below it.
rules:
  # which publishes are sent
  topics: []
  # which filters appear in subscribe and unsubscribe records
  filters: []

# The records that wait for Kafka, in the broker's store; see docs/outputs.md.
#buffer:
#  # a limit below the default, which is a share of queued-bytes
#  disk-bytes: 10GiB
#  # the limit with the memory store
#  memory-bytes: 64MiB
#  # where a release before 0.7.0 has left its records; default: data/<node name>/bridge
#  path: data/bridge
#  # refuse or drop-oldest; the default is drop-oldest with async: true
#  full: refuse

# true: all records of a client go to one partition. false: each record is balanced on its own.
#keep-order: true

# true adds node, qos, retain and properties to the records.
#extra-fields: false

# true adds sequence to connect and disconnect, and reports the clients of a dead node as disconnected.
#sequence: false

# A publish takes the first route whose filter matches, otherwise kafka-options.topic.
#routes:
#  - {filter: plant/+/temp, topic: temperatures, key: "%c", value: raw}
