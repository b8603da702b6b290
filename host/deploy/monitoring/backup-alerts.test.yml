# Run with: promtool test rules backup-alerts.test.yml
rule_files:
  - alerts.yml

# These alerts take a day to fire, which is slow to evaluate minute by minute.
evaluation_interval: 1h

tests:
  - name: the newest backup that any server knows decides, and no backup is an alert of its own
    interval: 1h
    input_series:
      - series: 'quorate_last_backup_timestamp_seconds{job="quorate", instance="a"}'
        values: 3600x30
      - series: 'quorate_last_backup_timestamp_seconds{job="quorate", instance="b"}'
        values: 0x30
      - series: 'quorate_last_backup_timestamp_seconds{job="new", instance="c"}'
        values: 0x30
    alert_rule_test:
      - eval_time: 25h
        alertname: QuorateNoBackup
      - eval_time: 27h
        alertname: QuorateBackupTooOld
      - eval_time: 29h
        alertname: QuorateBackupTooOld
        exp_alerts:
          - exp_labels: {job: quorate, severity: warning}
            exp_annotations:
              summary: "The last complete backup is more than 26 hours old."
              description: "Check the job that runs `quorate cluster backup`."
      - eval_time: 29h
        alertname: QuorateNoBackup
        exp_alerts:
          - exp_labels: {job: new, severity: warning}
            exp_annotations:
              summary: "The cluster has recorded no complete backup."
              description: "Run `quorate cluster backup` daily."
