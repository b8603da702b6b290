# Alert rules for Prometheus. Each job is one cluster.
#
# Every server reports the cluster's tasks and agents. The rules take the servers' median, so that
# one that is cut off, and reports old figures, neither raises nor hides an alert.
groups:
  - name: quorate
    rules:
      - alert: QuorateNodeUnreachable
        expr: up{job=~"quorate.*"} == 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "Prometheus cannot scrape {{ $labels.instance }}."
          description: "Run `quorate cluster status`. If the node is up, check the scrape token and the CA."
      - alert: QuorateNoLeader
        expr: max by (job, group) (quorate_raft_leader) == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "Group {{ $labels.group }} has no leader."
          description: "Its writes fail until a majority of the voters is back. Run `quorate cluster status`."
      - alert: QuorateFrequentElections
        expr: max by (job) (changes(quorate_raft_term[15m])) > 3
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The system group keeps electing leaders."
          description: "Check the fsync latency and the network, or choose a slower `raft.profile`."
      - alert: QuorateSlowFsync
        expr: histogram_quantile(0.99, rate(quorate_fsync_seconds_bucket[5m])) > 0.1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "The p99 fsync latency of {{ $labels.instance }} is above 100 ms."
          description: "Every write waits for an fsync. Give the data directory a faster or a dedicated disk."
      - alert: QuorateEventLoopBehind
        expr: quorate_kernel_inputs_waiting > 10000
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The event loop of {{ $labels.instance }} is falling behind."
          description: "The node rejects requests at 65,536 waiting inputs. Spread the clients over more nodes."
      - alert: QuorateQueueStalled
        expr: quantile by (job, namespace, queue) (0.5, quorate_task_queue_oldest_age_seconds) > 900
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "A task in queue {{ $labels.queue }} has waited for more than 15 minutes."
          description: "Run `quorate queue ls`, and `quorate task why` for a waiting task."
      - alert: QuorateTasksDeadLettered
        expr: max by (job) (increase(quorate_tasks_finished_total{state="dead-letter"}[15m])) > 0
        labels:
          severity: warning
        annotations:
          summary: "Tasks were dead-lettered in the last 15 minutes."
          description: "Run `quorate task ls --state dead-letter`."
      - alert: QuorateAgentsDown
        expr: >-
          quantile by (job) (0.5, sum without (status) (quorate_agents{status="down"})
          / sum without (status) (quorate_agents)) > 0.25
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "More than a quarter of the agents are down."
          description: "Run `quorate agent ls`."
      - alert: QuorateBreakersOpen
        expr: max by (job) (quorate_breakers_open) > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "Circuit breakers have been open for 15 minutes."
          description: "Run `quorate policy explain --slot failure`."
      - alert: QuoratePolicyFailing
        expr: sum by (job, policy) (rate(quorate_policy_failures_total[5m])) > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "Policy {{ $labels.policy }} keeps failing, and its native fallback decides."
          description: "Run `quorate policy rollback`."
      - alert: QuorateGossipFull
        expr: rate(quorate_gossip_refused_total[5m]) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has no memory for the gossip keys of its peers."
          description: "Delete gossip keys, or raise `gossip.memory_mib`."
      - alert: QuorateApiErrors
        expr: >-
          sum by (job) (rate(quorate_api_request_seconds_count{route=~"/v1.*", status=~"5.."}[5m]))
          / sum by (job) (rate(quorate_api_request_seconds_count{route=~"/v1.*"}[5m])) > 0.05
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "More than 5 % of the API requests fail."
          description: "Group quorate_api_request_seconds_count by route and status to find the cause."
      - alert: QuorateFileDescriptorsLow
        expr: process_open_fds{job=~"quorate.*"} / process_max_fds > 0.8
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} uses more than 80 % of its file descriptors."
          description: "Raise `ulimit -n`, or `LimitNOFILE` in the systemd unit."
      - alert: QuorateByzantineMember
        expr: max by (job) (quorate_council_liars) > 0
        labels:
          severity: critical
        annotations:
          summary: "A council member has signed conflicting votes."
          description: "Run `quorate bft status`, and replace the member."
