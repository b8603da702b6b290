# Run with: promtool test rules alerts.test.yml
rule_files:
  - alerts.yml

tests:
  - name: a group has no leader only when no node knows one
    interval: 1m
    input_series:
      - series: 'quorate_raft_leader{job="quorate", instance="a", group="g0"}'
        values: 0x10
      - series: 'quorate_raft_leader{job="quorate", instance="b", group="g0"}'
        values: 2x5 0x4
    alert_rule_test:
      - eval_time: 5m
        alertname: QuorateNoLeader
      - eval_time: 8m
        alertname: QuorateNoLeader
        exp_alerts:
          - exp_labels: {job: quorate, group: g0, severity: critical}
            exp_annotations:
              summary: "Group g0 has no leader."
              description: "Its writes fail until a majority of the voters is back. Run `quorate cluster status`."
  - name: a stalled queue is one alert, and a server that is cut off raises none
    interval: 1m
    input_series:
      - series: 'quorate_task_queue_oldest_age_seconds{job="quorate", instance="a", namespace="default", queue="mail"}'
        values: 0+60x28
      - series: 'quorate_task_queue_oldest_age_seconds{job="quorate", instance="b", namespace="default", queue="mail"}'
        values: 0+60x28
      - series: 'quorate_task_queue_oldest_age_seconds{job="quorate", instance="c", namespace="default", queue="mail"}'
        values: 0x28
      - series: 'quorate_task_queue_oldest_age_seconds{job="quorate", instance="a", namespace="default", queue="images"}'
        values: 0x28
      - series: 'quorate_task_queue_oldest_age_seconds{job="quorate", instance="b", namespace="default", queue="images"}'
        values: 0x28
      - series: 'quorate_task_queue_oldest_age_seconds{job="quorate", instance="c", namespace="default", queue="images"}'
        values: 0+60x28
    alert_rule_test:
      - eval_time: 15m
        alertname: QuorateQueueStalled
      - eval_time: 22m
        alertname: QuorateQueueStalled
        exp_alerts:
          - exp_labels: {job: quorate, namespace: default, queue: mail, severity: warning}
            exp_annotations:
              summary: "A task in queue mail has waited for more than 15 minutes."
              description: "Run `quorate queue ls`, and `quorate task why` for a waiting task."
  - name: paused runs alert until they are retried
    interval: 1m
    input_series:
      - series: 'quorate_runs_paused{job="quorate", instance="a"}'
        values: 0x4 3x5 0x5
    alert_rule_test:
      - eval_time: 8m
        alertname: QuorateRunsPaused
        exp_alerts:
          - exp_labels: {job: quorate, severity: warning}
            exp_annotations:
              summary: "Runs are paused after a failure, and wait for a repair."
              description: "Run `quorate doctor`, which names the namespaces, and `quorate task ls --paused`."
      - eval_time: 14m
        alertname: QuorateRunsPaused
  - name: agents that are replaced before they count as down raise no alert
    interval: 1m
    input_series:
      - series: 'quorate_agents{job="quorate", instance="a", status="up"}'
        values: 4x20 8 4x30
      - series: 'quorate_agents{job="quorate", instance="a", status="down"}'
        values: 0x21 4x30
    alert_rule_test:
      - eval_time: 45m
        alertname: QuorateAgentsDown
  - name: an eviction alerts, and one server's replay of an old one does not
    interval: 1m
    input_series:
      - series: 'quorate_tasks_evicted_total{job="quorate", instance="a"}'
        values: 5x9 0 5x9 7x9
      - series: 'quorate_tasks_evicted_total{job="quorate", instance="b"}'
        values: 5x20 7x9
    alert_rule_test:
      - eval_time: 15m
        alertname: QuorateRetentionShortened
      - eval_time: 25m
        alertname: QuorateRetentionShortened
        exp_alerts:
          - exp_labels: {job: quorate, severity: warning}
            exp_annotations:
              summary: "Finished tasks were removed before the end of their retention."
              description: "Their results and idempotency keys are gone. Run `quorate doctor`."
  - name: a store that is four fifths full raises one alert for the cluster
    interval: 1m
    input_series:
      - series: 'quorate_store_used{job="quorate", instance="a", group="0", store="keys"}'
        values: 79x10 80x20
      - series: 'quorate_store_limit{job="quorate", instance="a", group="0", store="keys"}'
        values: 100x30
    alert_rule_test:
      - eval_time: 10m
        alertname: QuorateStoreNearlyFull
      - eval_time: 20m
        alertname: QuorateStoreNearlyFull
        exp_alerts:
          - exp_labels: {job: quorate, group: "0", store: keys, severity: warning}
            exp_annotations:
              summary: "The store keys of group 0 is nearly full."
              description: "Run `quorate doctor`, which names what uses it and how to free space."
  - name: a short copy of blobs raises no alert, and lost blobs raise one for the cluster
    interval: 1m
    input_series:
      - series: 'quorate_blobs_missing{job="quorate", instance="a"}'
        values: 900-100x9 0x10 2x20
      - series: 'quorate_blobs_lost{job="quorate", instance="a"}'
        values: 0x20 2x20
      - series: 'quorate_blobs_missing{job="quorate", instance="b"}'
        values: 5x20 7x20
      - series: 'quorate_blobs_lost{job="quorate", instance="b"}'
        values: 0x20 2x20
    alert_rule_test:
      - eval_time: 8m
        alertname: QuorateBlobsMissing
      - eval_time: 20m
        alertname: QuorateBlobsLost
      - eval_time: 40m
        alertname: QuorateBlobsMissing
        exp_alerts:
          - exp_labels: {job: quorate, instance: b, severity: warning}
            exp_annotations:
              summary: "b has lacked copies of blobs for 15 minutes."
              description: "Its disk may be full, or the servers that have them down. Run `quorate doctor`."
      - eval_time: 40m
        alertname: QuorateBlobsLost
        exp_alerts:
          - exp_labels: {job: quorate, severity: critical}
            exp_annotations:
              summary: "No server has a valid copy of some blobs."
              description: "The tasks, keys or plugins that refer to them cannot be used. Run `quorate doctor`."
  - name: the first dead letter alerts
    interval: 1m
    input_series:
      - series: 'quorate_tasks_finished_total{job="quorate", instance="a", state="dead-letter"}'
        values: 0x5 1x5
    alert_rule_test:
      - eval_time: 5m
        alertname: QuorateTasksDeadLettered
      - eval_time: 7m
        alertname: QuorateTasksDeadLettered
        exp_alerts:
          - exp_labels: {job: quorate, severity: warning}
            exp_annotations:
              summary: "Tasks were dead-lettered in the last 15 minutes."
              description: "Run `quorate task ls --state dead-letter`."
  - name: only a slow disk alerts
    interval: 1m
    input_series:
      - series: 'quorate_fsync_seconds_bucket{job="quorate", instance="a", le="0.1"}'
        values: 0+60x20 1200x20
      - series: 'quorate_fsync_seconds_bucket{job="quorate", instance="a", le="0.25"}'
        values: 0+60x41
      - series: 'quorate_fsync_seconds_bucket{job="quorate", instance="a", le="+Inf"}'
        values: 0+60x41
    alert_rule_test:
      - eval_time: 20m
        alertname: QuorateSlowFsync
      - eval_time: 35m
        alertname: QuorateSlowFsync
        exp_alerts:
          - exp_labels: {job: quorate, instance: a, severity: warning}
            exp_annotations:
              summary: "The fsyncs of a stall, or their p99 latency is above 100 ms."
              description: "Every write waits for an fsync. Give the data directory a faster or a dedicated disk."
