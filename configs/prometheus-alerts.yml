# Alert rules for corqtt. List this file under rule_files in prometheus.yml, and name the scrape job corqtt.
groups:
  - name: corqtt
    rules:
      - alert: CorqttNodeDown
        expr: up{job="corqtt"} == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} does not answer scrapes"
      # An alert for a loss has no "for", so that the shortest burst fires it. increase() does not see the first value of a
      # series, so "unless" finds the series that begin with a loss.
      - alert: CorqttMessagesDropped
        expr: >-
          sum by (instance, reason) (
          increase(corqtt_messages_dropped_total{reason=~"queue-full-oldest|queue-full-new|memory-max|too-large|copy-too-large|outbox-full|outbox-refused|node-removed|stranded|group-deserted"}[10m]) > 0
          or corqtt_messages_dropped_total{reason=~"queue-full-oldest|queue-full-new|memory-max|too-large|copy-too-large|outbox-full|outbox-refused|node-removed|stranded|group-deserted"} > 0
          unless last_over_time(corqtt_messages_dropped_total{reason=~"queue-full-oldest|queue-full-new|memory-max|too-large|copy-too-large|outbox-full|outbox-refused|node-removed|stranded|group-deserted"}[1h] offset 10m)
          )
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has lost acknowledged messages ({{ $labels.reason }}); corqtt ctl status names the clients"
      # These messages had QoS 0, or their publishers were told.
      - alert: CorqttMessagesKeepDropping
        expr: >-
          sum by (instance, reason) (
          rate(corqtt_messages_dropped_total{reason=~"out-buffer|writes-pending|lane-full|queue-full-rejected|store-full|unread-at-takeover|refused-by-client"}[5m])
          ) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} keeps dropping messages ({{ $labels.reason }}); corqtt ctl status names the clients"
      - alert: CorqttLimitReached
        expr: sum by (instance, reason) (rate(corqtt_limits_reached_total[5m])) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} keeps reaching the limit {{ $labels.reason }}"
      - alert: CorqttMemoryNearLimit
        expr: sum by (instance) (corqtt_held_bytes) / max by (instance) (corqtt_memory_max_bytes > 0) > 0.85
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is near memory-max"
      - alert: CorqttConnectionsNearLimit
        expr: sum by (instance) (corqtt_connections) / max by (instance) (corqtt_connections_max > 0) > 0.9
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is near its limit of connections"
      - alert: CorqttCertificateExpires
        expr: corqtt_certificate_renewal_timestamp_seconds < time()
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.file }} on {{ $labels.instance }} is due for renewal, or has expired"
      - alert: CorqttStoreUnreachable
        expr: corqtt_store_unreachable == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot reach its store, so acknowledgements wait"
      # A backlog that has stopped growing and does not shrink counts too.
      - alert: CorqttStoreBacklogGrows
        expr: min_over_time(corqtt_store_backlog_operations[2m]) >= max_over_time(corqtt_store_backlog_operations[2m] offset 2m) > 100
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The store of {{ $labels.instance }} does not keep up"
      - alert: CorqttStoreFull
        expr: corqtt_store_full == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} refuses publishes that need the store"
      - alert: CorqttStoredQueuesNearLimit
        expr: corqtt_store_queued_bytes / (corqtt_store_queued_max_bytes > 0) > 0.85
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is near queued-bytes, where queue-full applies to its longest queues"
      - alert: CorqttStoreReadsFail
        expr: increase(corqtt_store_read_failures_total[2m]) > 0
        for: 3m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot read its store, so stored queues wait"
      - alert: CorqttStoreRowsDamaged
        expr: >-
          increase(corqtt_store_damaged_rows_total[10m]) > 0
          or corqtt_store_damaged_rows_total > 0
          unless last_over_time(corqtt_store_damaged_rows_total[1h] offset 10m)
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has lost messages in damaged rows; its log names the clients"
      - alert: CorqttDiskNearlyFull
        expr: corqtt_store_disk_low == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The disk of the store of {{ $labels.instance }} is nearly full"
      - alert: CorqttDamageFound
        expr: time() - corqtt_damage_last_finding_timestamp_seconds < 86400
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has found damaged data; GET /api/v1/scrub says what it has cost"
      - alert: CorqttDamageNotReplaced
        expr: corqtt_damage_kept_copies > 0
        for: 15m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has a damaged copy of a store that is not replaced; sessions may be waiting"
      - alert: CorqttScrubOverdue
        expr: time() - (corqtt_scrub_last_pass_timestamp_seconds > 0) > 3 * 86400
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has not verified its stored data for three days"
      - alert: CorqttAuthSourceDown
        expr: corqtt_auth_source_up == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} admits only cached users"
      # Many libraries try once and give up, so one burst of refusals counts.
      - alert: CorqttLoginsRefused
        expr: >-
          sum by (instance) (increase(corqtt_auth_logins_total{result!="accepted"}[10m])) >= 10
          > sum by (instance) (corqtt_connections{stage="live"}) / 4
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has refused more logins than a quarter of its connected clients; corqtt ctl status names the clients"
      - alert: CorqttTokenKeysStale
        expr: corqtt_auth_stale_key_sets > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot fetch the keys of its identity provider, and will admit no token seven days after its last fetch"
      - alert: CorqttWebhookBacklogOld
        expr: corqtt_webhook_buffer_age_seconds > 300
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has held events for the webhook {{ $labels.webhook }} for over five minutes"
      - alert: CorqttEventsLost
        expr: >-
          increase(corqtt_webhook_events_total{outcome=~"rejected|dropped_full"}[10m]) > 0
          or corqtt_webhook_events_total{outcome=~"rejected|dropped_full"} > 0
          unless last_over_time(corqtt_webhook_events_total{outcome=~"rejected|dropped_full"}[1h] offset 10m)
          or increase(corqtt_events_topics_total{outcome=~"rejected|dropped_full"}[10m]) > 0
          or corqtt_events_topics_total{outcome=~"rejected|dropped_full"} > 0
          unless last_over_time(corqtt_events_topics_total{outcome=~"rejected|dropped_full"}[1h] offset 10m)
          or increase(corqtt_events_dropped_total[10m]) > 0
          or corqtt_events_dropped_total > 0
          unless last_over_time(corqtt_events_dropped_total[1h] offset 10m)
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has lost events, so a consumer's view of presence may be wrong"
      - alert: CorqttBridgeDown
        expr: corqtt_bridge_up == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot write to a Kafka topic; its log names the next step"
      - alert: CorqttBridgeBacklogOld
        expr: corqtt_bridge_buffer_age_seconds > 300
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has held records for Kafka for over five minutes"
      - alert: CorqttBridgeRecordsLost
        expr: >-
          increase(corqtt_bridge_records_total{outcome=~"rejected|dropped_full|refused_full"}[10m]) > 0
          or corqtt_bridge_records_total{outcome=~"rejected|dropped_full|refused_full"} > 0
          unless last_over_time(corqtt_bridge_records_total{outcome=~"rejected|dropped_full|refused_full"}[1h] offset 10m)
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has records that do not reach Kafka ({{ $labels.outcome }})"
      - alert: CorqttNoLeader
        expr: corqtt_raft_has_leader == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} reaches no majority of its cluster"
      - alert: CorqttNoLease
        expr: corqtt_lease_seconds == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} is cut off from its cluster"
      # Compares only tables that are at rest. If one job scrapes several clusters, add their label to each "by".
      - alert: CorqttTablesDiffer
        expr: >-
          max by (job, table) (corqtt_table_digest) != min by (job, table) (corqtt_table_digest)
          and sum by (job, table) (changes(corqtt_table_digest[5m])) == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The nodes disagree about the table {{ $labels.table }}"
      - alert: CorqttStoreLacksCopies
        expr: corqtt_replication_complete == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The store of {{ $labels.store }} lacks a current copy, and may not survive the loss of another node"
      - alert: CorqttMqttBridgeDown
        expr: corqtt_mqtt_bridge_connected < corqtt_mqtt_bridge_active
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The bridge {{ $labels.bridge }} of {{ $labels.instance }} cannot reach its remote"
      - alert: CorqttMqttBridgeProblem
        expr: corqtt_mqtt_bridge_problems > 0 and corqtt_mqtt_bridge_connected == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The bridge {{ $labels.bridge }} of {{ $labels.instance }} is connected, but has a problem that the Bridges page names"
      - alert: CorqttGroupStalled
        # members take the oldest part of a backlog first, so a group has stalled only if all its nodes with a backlog are idle
        expr: min by (job, group, filter, tenant) (corqtt_group_backlog_idle_seconds and corqtt_group_backlog_messages > 0) > 300
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Nobody takes the backlog of the shared group {{ $labels.group }} ({{ $labels.filter }}); check its workers with corqtt ctl groups"
      - alert: CorqttGroupDeclined
        expr: sum by (job, group, filter, tenant) (corqtt_group_declined_messages) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The shared group {{ $labels.group }} ({{ $labels.filter }}) has messages that no connected member may read, or is able to receive"
      - alert: CorqttWorkerHangs
        expr: corqtt_group_held_age_seconds > (corqtt_group_ack_timeout_seconds > 0) / 6
        labels: {severity: warning}
        annotations:
          summary: "A worker of the shared group {{ $labels.group }} ({{ $labels.filter }}) has held one job for a long time; corqtt ctl status names it"
      - alert: CorqttDeadLetters
        expr: corqtt_dead_letters > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has dead letters; send them again or delete them"
      - alert: CorqttDeadLettersHalfFull
        expr: corqtt_dead_letters_used_ratio > 0.5
        labels: {severity: critical}
        annotations:
          summary: "The dead letters of {{ $labels.output }} on {{ $labels.instance }} have {{ $value | humanizePercentage }} of their room; send them again or delete them before their queue stops"
      - alert: CorqttDeadLettersDropped
        expr: >-
          increase(corqtt_dead_letters_dropped_total[10m]) > 0
          or corqtt_dead_letters_dropped_total > 0
          unless last_over_time(corqtt_dead_letters_dropped_total[1h] offset 10m)
        labels: {severity: critical}
        annotations:
          summary: "The dead letters of an output with drop-oldest on {{ $labels.instance }} are full, and drop their oldest; send them again or delete them"
      # The value is the number of seconds that are left.
      - alert: CorqttOutputFills
        expr: (1 - (corqtt_output_used_ratio < 1)) / (deriv(corqtt_output_used_ratio[5m]) > 0) < 3600
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "The output {{ $labels.output }} of {{ $labels.instance }} will be full in {{ $value | humanizeDuration }}"
      - alert: CorqttOutputHalfFull
        expr: corqtt_output_used_ratio > 0.5
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The output {{ $labels.output }} of {{ $labels.instance }} has {{ $value | humanizePercentage }} of its limit; corqtt ctl status has the time that is left"
      - alert: CorqttOutputFull
        expr: corqtt_output_used_ratio >= 0.9 or increase(corqtt_output_refused_total[5m]) > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} refuses or drops messages for the output {{ $labels.output }}; corqtt ctl status names its limit"
      - alert: CorqttLinkDown
        expr: corqtt_link_up == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot reach {{ $labels.peer }}"
      - alert: CorqttLinkRelayed
        expr: corqtt_link_relayed == 1
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} reaches {{ $labels.peer }} only through a third node"
      - alert: CorqttOutboxOld
        expr: corqtt_outbox_age_seconds > 300
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has held messages for {{ $labels.peer }} for over five minutes"
