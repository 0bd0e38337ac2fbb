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
