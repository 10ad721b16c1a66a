kafka-options:
  brokers: [$kafka]
  topic: $topic
  balancer: 0
  async: true
  required-acks: 0
  compression: 1
  write-timeout: 10
rules:
  topics: [plant/#]
  filters: []
