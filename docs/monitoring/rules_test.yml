# Tests of the alerts: promtool test rules docs/monitoring/rules_test.yml
rule_files: [rules.yml]
evaluation_interval: 15s
tests:
  - name: one of two nodes dies, whatever their job is called
    input_series:
      - { series: 'outlog_start_time_seconds{job="shops",instance="a"}', values: "1x5 stale" }
      - { series: 'up{job="shops",instance="a"}', values: "1x5 0x20" }
      - { series: 'outlog_start_time_seconds{job="shops",instance="b"}', values: "1x25" }
      - { series: 'up{job="shops",instance="b"}', values: "1x25" }
      - { series: 'up{job="postgres",instance="c"}', values: "0x25" }
    interval: 1m
    promql_expr_test:
      - { expr: ALERTS, eval_time: 5m, exp_samples: [] }
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 8m
        exp_samples: [{ labels: '{alertname="OutlogDown",instance="a"}', value: 1 }]

  - name: only the file whose replica is behind has an alert
    interval: 1m
    input_series:
      - { series: 'outlog_start_time_seconds{instance="a"}', values: "1x5" }
      - { series: 'outlog_replica_lag_seconds{instance="a",file="app.db"}', values: "0+60x5" }
      - { series: 'outlog_replica_lag_seconds{instance="a",file="outlog.db"}', values: "0.2x5" }
    promql_expr_test:
      - expr: count by (alertname, file) (ALERTS{alertstate="firing"})
        eval_time: 4m
        exp_samples: [{ labels: '{alertname="OutlogReplicaBehind",file="app.db"}', value: 1 }]

  - name: each level of a reason has its alert
    interval: 1m
    input_series:
      - { series: 'outlog_start_time_seconds{instance="a"}', values: "1x5" }
      - { series: 'outlog_health_level{instance="a",component="consumer crm"}', values: "2x5" }
      - { series: 'outlog_health_level{instance="a",component="consumer mail"}', values: "1x5" }
      - { series: 'outlog_health_level{instance="a",component="consumer paused"}', values: "0x5" }
    promql_expr_test:
      - expr: count by (alertname, component) (ALERTS{alertstate="firing"})
        eval_time: 30s
        exp_samples:
          - { labels: '{alertname="OutlogNotReady",component="consumer crm"}', value: 1 }
          - { labels: '{alertname="OutlogProblem",component="consumer mail"}', value: 1 }

  - name: a target is behind when outlog says so, and has one alert
    interval: 1m
    input_series:
      - { series: 'outlog_start_time_seconds{instance="a"}', values: "1x30" }
      - { series: 'outlog_consumer_lag_seconds{instance="a",consumer="nightly"}', values: "36000+60x30" }
      - { series: 'outlog_consumer_paused{instance="a",consumer="nightly"}', values: "0x30" }
      - { series: 'outlog_consumer_lag_seconds{instance="a",consumer="crm"}', values: "130x30" }
      - { series: 'outlog_health_level{instance="a",component="consumer crm",symptom="A target is behind"}', values: "1x30" }
    promql_expr_test:
      - expr: count by (alertname, consumer, severity) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: [{ labels: '{alertname="OutlogConsumerBehind",consumer="crm",severity="warning"}', value: 1 }]

  - name: a subscription that waits has one alert, and a short outage has none
    interval: 1m
    input_series:
      - { series: 'outlog_start_time_seconds{instance="a"}', values: "1x5" }
      - { series: 'outlog_health_level{instance="a",component="subscription orders",symptom="Events of another service do not arrive"}', values: "0 1x4" }
    promql_expr_test:
      - { expr: 'ALERTS{alertstate="firing"}', eval_time: 45s, exp_samples: [] }
      - expr: count by (alertname, source, severity) (ALERTS{alertstate="firing"})
        eval_time: 3m
        exp_samples: [{ labels: '{alertname="OutlogSubscriptionWaits",source="orders",severity="warning"}', value: 1 }]

  - name: the forecast for a disk needs six hours of data
    interval: 1m
    input_series:
      - { series: 'outlog_start_time_seconds{instance="a"}', values: "1x400" }
      - { series: 'outlog_disk_free_bytes{instance="a"}', values: "75000000000-50000000x400" }
    promql_expr_test:
      - { expr: ALERTS, eval_time: 1h, exp_samples: [] }
      - expr: count by (alertname, severity) (ALERTS{alertstate="firing"})
        eval_time: 6h30m
        exp_samples: [{ labels: '{alertname="OutlogDiskFills",severity="info"}', value: 1 }]
