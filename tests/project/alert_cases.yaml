# Cases for deploy/prometheus-alerts.yaml: promtool test rules tests/project/alert_cases.yaml
rule_files: [../../deploy/prometheus-alerts.yaml]
evaluation_interval: 1m
tests:
  - name: all members of one cluster stop answering, while another cluster and another program go on
    interval: 1m
    input_series:
      - {series: 'raftfast_ready{job="shop", instance="a"}', values: 1 1 1 stale}
      - {series: 'up{job="shop", instance="a"}', values: 1 1 1 0x20}
      - {series: 'raftfast_ready{job="mail", instance="b"}', values: 1x23}
      - {series: 'up{job="mail", instance="b"}', values: 1x23}
      - {series: 'up{job="other", instance="c"}', values: 0x23}
    alert_rule_test:
      - {eval_time: 2m, alertname: RaftfastClusterDown, exp_alerts: []}
      - eval_time: 18m
        alertname: RaftfastClusterDown
        exp_alerts:
          - exp_labels: {severity: critical, job: shop}
            exp_annotations: {summary: no process of shop answers}
      - eval_time: 18m
        alertname: RaftfastProcessDown
        exp_alerts:
          - exp_labels: {severity: warning, job: shop, instance: a}
            exp_annotations: {summary: "a does not answer; it is down, or waits for the others at its start"}
  - name: calls wait for room
    interval: 1m
    input_series:
      - {series: 'raftfast_room_wait_seconds{job="shop", instance="a"}', values: 0 0 0 5x4}
      - {series: 'raftfast_ready{job="shop", instance="a"}', values: 1x7}
    alert_rule_test:
      - {eval_time: 2m, alertname: RaftfastOverloaded, exp_alerts: []}
      - eval_time: 6m
        alertname: RaftfastOverloaded
        exp_alerts:
          - exp_labels: {severity: warning, job: shop, instance: a}
            exp_annotations: {summary: "a is overloaded: calls wait or fail, or it refuses requests"}
  - name: calls fail on a, b only refuses requests, and c has an outage
    interval: 30s
    input_series:
      - {series: 'raftfast_unsent_commands_total{job="shop", instance="a"}', values: 7x5 10+10x5 60x12}
      - {series: 'raftfast_overloaded_checks_total{job="shop", instance="b"}', values: 7x5 10+10x5 60x12}
      - {series: 'raftfast_unsent_commands_total{job="shop", instance="c"}', values: 7x5 10+10x3 40x14}
      - {series: 'raftfast_ready{job="shop", instance="a"}', values: 1x24}
      - {series: 'raftfast_ready{job="shop", instance="b"}', values: 1x24}
      - {series: 'raftfast_ready{job="shop", instance="c"}', values: 1x5 0x2 1x15}
    alert_rule_test:
      - {eval_time: 2m, alertname: RaftfastOverloaded, exp_alerts: []}
      - eval_time: 6m
        alertname: RaftfastOverloaded
        exp_alerts:
          - exp_labels: {severity: warning, job: shop, instance: a}
            exp_annotations: {summary: "a is overloaded: calls wait or fail, or it refuses requests"}
          - exp_labels: {severity: warning, job: shop, instance: b}
            exp_annotations: {summary: "b is overloaded: calls wait or fail, or it refuses requests"}
      - {eval_time: 10m, alertname: RaftfastOverloaded, exp_alerts: []}
  - name: one request is refused
    interval: 15s
    input_series:
      - {series: 'raftfast_overloaded_checks_total{job="shop", instance="a"}', values: 0x8 1x24}
      - {series: 'raftfast_ready{job="shop", instance="a"}', values: 1x33}
    alert_rule_test:
      - {eval_time: 4m, alertname: RaftfastOverloaded, exp_alerts: []}
      - {eval_time: 6m, alertname: RaftfastOverloaded, exp_alerts: []}
  - name: a disk hangs
    interval: 1m
    input_series:
      - {series: 'raftfast_disk_stalled{job="shop", instance="a"}', values: 0 0 0 1x4}
    alert_rule_test:
      - {eval_time: 2m, alertname: RaftfastDiskIsStalled, exp_alerts: []}
      - eval_time: 4m
        alertname: RaftfastDiskIsStalled
        exp_alerts:
          - exp_labels: {severity: warning, job: shop, instance: a}
            exp_annotations: {summary: the disk of a hangs or is too slow}
  - name: the cluster never starts
    interval: 1m
    input_series:
      - {series: 'up{job="shop", instance="a"}', values: 0x5}
    alert_rule_test:
      - eval_time: 3m
        alertname: RaftfastClusterDown
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations: {summary: no process of any cluster answers}
  - name: governed servers lose their primary
    interval: 1m
    input_series:
      - {series: 'raftfast_governed_primary{job="cache", server="a:6379"}', values: 1 1 1 0x5}
      - {series: 'raftfast_governed_primary{job="cache", server="b:6379"}', values: 0x8}
    alert_rule_test:
      - {eval_time: 2m, alertname: RaftfastNoPrimary, exp_alerts: []}
      - eval_time: 6m
        alertname: RaftfastNoPrimary
        exp_alerts:
          - exp_labels: {severity: critical, job: cache}
            exp_annotations: {summary: "the servers of cache have no primary, so they accept no writes"}
