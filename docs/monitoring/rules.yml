# Alerts for Prometheus. The first six need no tuning, because outlog judges
# its own health. The others are only info; adjust them to your service.
groups:
  - name: outlog
    rules:
      # A scrape target is outlog's if its job has that name, or if it served
      # outlog's metrics in the last week.
      - alert: OutlogDown
        expr: >-
          up{job="outlog"} == 0
          or (up == 0 and on (job, instance) count_over_time(outlog_start_time_seconds[7d]))
          or (absent(outlog_start_time_seconds) unless on () up{job="outlog"})
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "outlog does not respond {{ $labels.instance }}"
          action: "Run outlog doctor on that machine."

      # These five report what outlog status reports. That command shows
      # the cause of each symptom, and what to do.
      - alert: OutlogNotReady
        expr: outlog_health_level == 2
        for: 15s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.component }} on {{ $labels.instance }} is stalled: {{ $labels.symptom }}"
          action: "outlog status shows the cause and what to do."

      - alert: OutlogProblem
        expr: outlog_health_level{symptom!="A target is behind",symptom!="Events of another service do not arrive"} == 1
        for: 15s
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.component }} on {{ $labels.instance }} needs attention: {{ $labels.symptom }}"
          action: "outlog status shows the cause and what to do."

      # The target's oldest undelivered event is older than its max_delay.
      - alert: OutlogConsumerBehind
        expr: label_replace(outlog_health_level{symptom="A target is behind"} == 1, "consumer", "$1", "component", "consumer (.*)")
        for: 15s
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.consumer }} on {{ $labels.instance }} is further behind than its max_delay"
          action: "outlog status shows the cause and what to do."

      # A Go service cannot read one of its sources, or waits for an operator.
      - alert: OutlogSubscriptionWaits
        expr: >-
          label_replace(outlog_health_level{symptom="Events of another service do not arrive"} == 1,
          "source", "$1", "component", "subscription (.*)")
        for: 15s
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} receives no events from {{ $labels.source }}"
          action: "outlog status shows the cause and what to do. Act before the source's stream expires."

      - alert: OutlogWarning
        expr: outlog_health_level == 0
        for: 1d
        labels: {severity: info}
        annotations:
          summary: "{{ $labels.component }} on {{ $labels.instance }} has had a warning for a day: {{ $labels.symptom }}"
          action: "outlog status shows the cause and what to do."

      # The others show trends. outlog status may call the same node healthy.
      - alert: OutlogRelayBehind
        expr: outlog_relay_lag_seconds > 300
        for: 5m
        labels: {severity: info}
        annotations:
          summary: "An event has waited for the stream for {{ $value | humanizeDuration }}"
          action: "outlog status shows the cause. Local deliveries continue without the stream."

      - alert: OutlogReplicaBehind
        expr: outlog_replica_lag_seconds > 60
        for: 1m
        labels: {severity: info}
        annotations:
          summary: "The replica has not confirmed {{ $labels.file }} on {{ $labels.instance }} for {{ $value | humanizeDuration }}"
          action: "outlog status shows the cause. A dead machine would lose everything since then."

      - alert: OutlogWALGrows
        expr: outlog_wal_bytes > 268435456
        for: 10m
        labels: {severity: info}
        annotations:
          summary: "The write-ahead log has {{ $value | humanize1024 }}B: a read does not end"
          action: "outlog status shows outlog's oldest read; fuser shows other programs."

      # A forecast needs six hours of data. A disk that is nearly full is an OutlogProblem.
      - alert: OutlogDiskFills
        expr: predict_linear(outlog_disk_free_bytes[6h], 3 * 86400) < 0 and outlog_disk_free_bytes offset 6h
        for: 15m
        labels: {severity: info}
        annotations:
          summary: "The disk of {{ $labels.instance }} will be full in three days"
          action: "Shorten the retention, enlarge the disk, or set max_disk."

      - alert: OutlogRestarts
        expr: changes(outlog_start_time_seconds[1h]) > 2
        labels: {severity: info}
        annotations:
          summary: "{{ $labels.instance }} started {{ $value }} times in an hour"

      - alert: OutlogBrokerRestarts
        expr: increase(outlog_broker_restarts_total[1h]) > 2 or increase(outlog_broker_quarantines_total[1h]) > 0
        labels: {severity: info}
        annotations:
          summary: "The broker of {{ $labels.instance }} keeps restarting, or its store was damaged"

      - alert: OutlogCommitsSlow
        expr: histogram_quantile(0.99, rate(outlog_commit_seconds_bucket[10m])) > 0.5
        for: 10m
        labels: {severity: info}
        annotations:
          summary: "One commit in a hundred takes {{ $value | humanizeDuration }}: the disk is slow"

      - alert: OutlogStreamRebuilt
        expr: increase(outlog_relay_reconciled_total{result="rebuild"}[1d]) > 0
        labels: {severity: info}
        annotations:
          summary: "The stream did not match the log and was rebuilt; remote consumers start over on it"

      # At headquarters (docs/fleet/sites.md). With silent_after, a silent site is an OutlogProblem.
      - alert: OutlogSiteSilent
        expr: outlog_site_unseen_seconds > 2 * 86400
        labels: {severity: info}
        annotations:
          summary: "Site {{ $labels.site }} has been silent for {{ $value | humanizeDuration }}"
          action: "Check its power and its network connection. Its events wait in its log."
