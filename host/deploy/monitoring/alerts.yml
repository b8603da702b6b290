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
      - alert: QuorateTooFewVoters
        expr: >-
          quantile by (job) (0.5, quorate_raft_voters_wanted - min without (group) (quorate_raft_voters)) > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "The cluster has fewer voters than it should, and tolerates fewer failures."
          description: "Run `quorate doctor`. Add servers, or lower `cluster.voters`."
      - alert: QuorateNodeNotReady
        expr: quorate_ready == 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} runs, but cannot serve requests."
          description: "Run `quorate doctor`, or read the reason from the node's /readyz."
      - alert: QuorateLinkCut
        expr: quorate_links_cut > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} reaches a member only through other members."
          description: "Run `quorate doctor`, which names the link. Check firewalls and routes."
      - alert: QuorateMemberLagging
        expr: >-
          quorate_raft_committed_index
          < on (job, group) group_left max by (job, group) (quorate_raft_committed_index offset 2m)
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} is more than 2 minutes behind in group {{ $labels.group }}."
          description: "Run `quorate doctor`."
      - alert: QuorateClockSkew
        expr: abs(quorate_clock_skew_seconds) > 2
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "The clock of {{ $labels.instance }} is more than 2 seconds off the voters' majority."
          description: "Synchronize the machine's clock, such as with `timedatectl set-ntp true`."
      - alert: QuorateDiskFull
        expr: quorate_disk_full == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "The disk of {{ $labels.instance }} is full, and the node refuses writes."
          description: "Enlarge the volume, or delete files outside the data directory."
      - alert: QuorateDiskNearlyFull
        # A tenth of the file system, but at least 64 MiB and at most 5 GiB.
        expr: quorate_disk_free_bytes < clamp(quorate_disk_size_bytes / 10, 64 * 2^20, 5 * 2^30)
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The disk of {{ $labels.instance }} is nearly full."
          description: "Enlarge the volume, or delete files outside the data directory."
      - alert: QuorateCertificateExpiring
        expr: quorate_certificate_expiry_timestamp_seconds - time() < 14 * 86400
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The API certificate of {{ $labels.instance }} expires within 14 days."
          description: "Replace the files `api.tls_cert` and `api.tls_key`. A worker node must reach a server."
      - alert: QuorateBackupTooOld
        expr: time() - max by (job) (quorate_last_backup_timestamp_seconds > 0) > 26 * 3600
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The last complete backup is more than 26 hours old."
          description: "Check the job that runs `quorate cluster backup`."
      - alert: QuorateNoBackup
        expr: max by (job) (quorate_last_backup_timestamp_seconds) == 0
        for: 26h
        labels:
          severity: warning
        annotations:
          summary: "The cluster has recorded no complete backup."
          description: "Run `quorate cluster backup` daily."
      - alert: QuorateFrequentElections
        expr: max by (job) (changes(quorate_raft_term[15m])) > 3
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The system group keeps electing leaders."
          description: "Check the fsync latency and the network, or choose a slower `raft.profile`."
      - alert: QuorateSlowFsync
        expr: histogram_quantile(0.99, rate(quorate_fsync_seconds_bucket[5m])) > 0.1 or quorate_disk_slow == 1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "The fsyncs of {{ $labels.instance }} stall, or their p99 latency is above 100 ms."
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
      - alert: QuorateQueueUnserved
        expr: quantile by (job) (0.5, quorate_task_queues_unserved) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Tasks are ready, and no live agent can take them."
          description: "Run `quorate doctor`, which names the queues and the capabilities."
      - alert: QuorateRunsPaused
        expr: quantile by (job) (0.5, quorate_runs_paused) > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "Runs are paused after a failure, and wait for a repair."
          description: "Run `quorate doctor`, which names the namespaces, and `quorate task ls --paused`."
      - alert: QuorateDeploymentStuck
        expr: quantile by (job) (0.5, quorate_deployments_waiting) > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "A deployment has replicas that cannot run."
          description: "Run `quorate doctor`, or `quorate agent deployments`."
      - alert: QuorateRolloutStuck
        expr: quantile by (job) (0.5, quorate_rollouts_overdue) > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "A policy's canary stage should have ended 15 minutes ago."
          description: "Run `quorate doctor`. Send the canary traffic, promote it or roll it back."
      - alert: QuorateTasksDeadLettered
        expr: max by (job) (increase(quorate_tasks_finished_total{state="dead-letter"}[15m])) > 0
        labels:
          severity: warning
        annotations:
          summary: "Tasks were dead-lettered in the last 15 minutes."
          description: "Run `quorate task ls --state dead-letter`."
      - alert: QuorateRetentionShortened
        # The counter is replicated, and a server that restarts counts past evictions again.
        expr: min by (job) (increase(quorate_tasks_evicted_total[1h])) > 0
        labels:
          severity: warning
        annotations:
          summary: "Finished tasks were removed before the end of their retention."
          description: "Their results and idempotency keys are gone. Run `quorate doctor`."
      - alert: QuorateStoreNearlyFull
        # Every server has the same stores, so this is one alert for the cluster.
        expr: max by (job, group, store, capped_namespace) (quorate_store_used / quorate_store_limit) >= 0.8
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The store {{ $labels.store }} of group {{ $labels.group }} is nearly full."
          description: "Run `quorate doctor`, which names what uses it and how to free space."
      - alert: QuorateArchiveUnreadable
        expr: quorate_archive_packs_unreadable > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} cannot read some archived tasks or sessions."
          description: "A file is missing or corrupt, and no peer has replaced it. Run `quorate doctor`."
      - alert: QuorateBlobsMissing
        # A new server, or one that was away, needs time to copy the blobs.
        expr: quorate_blobs_missing - quorate_blobs_lost > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has lacked copies of blobs for 15 minutes."
          description: "Its disk may be full, or the servers that have them down. Run `quorate doctor`."
      - alert: QuorateBlobsLost
        expr: max by (job) (quorate_blobs_lost) > 0
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "No server has a valid copy of some blobs."
          description: "The tasks, keys or plugins that refer to them cannot be used. Run `quorate doctor`."
      - alert: QuorateAgentsDown
        # An agent that was replaced under another name stays listed as down for a day. So the alert
        # ends when the agents that are up are back at three quarters of that day's peak. The peak
        # must have lasted 5 minutes, because a crashed agent and its replacement overlap briefly.
        expr: >-
          quantile by (job) (0.5, sum without (status) (quorate_agents{status="down"})
          / sum without (status) (quorate_agents)) > 0.25
          unless quantile by (job) (0.5, quorate_agents{status="up"}) > 0.75 * max_over_time(
          (quantile by (job) (0.5, min_over_time(quorate_agents{status="up"}[5m])))[1d:1m])
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "More than a quarter of the agents are down, and were not replaced."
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
        # A component that keeps failing is restarted ever more rarely, so it stops counting failures.
        expr: >-
          sum by (job, policy) (rate(quorate_policy_failures_total[5m])) > 0
          or sum by (job, policy) (rate(quorate_policy_fallbacks_total[5m])) > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "Policy {{ $labels.policy }} keeps failing, so its requests fail or a fallback decides."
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
