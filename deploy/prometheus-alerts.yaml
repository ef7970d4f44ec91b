# Alerts for clusters of raftfast. Load this file by `rule_files` in prometheus.yml.
# Each cluster should have its own `job`, because the alerts count the leaders of a job.
groups:
  - name: raftfast
    rules:
      # The other rules need figures, and processes that are down or wait at their start have none.
      - alert: RaftfastClusterDown
        expr: >-
          (group by (job) (last_over_time(raftfast_ready[1d])) unless on (job) raftfast_ready)
          or absent(raftfast_ready)
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: 'no process of {{ or $labels.job "any cluster" }} answers'
      - alert: RaftfastProcessDown
        expr: up == 0 and on (job) last_over_time(raftfast_ready[1d])
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} does not answer; it is down, or waits for the others at its start"
      # A ready process has a leader, even if its job has only clients.
      - alert: RaftfastNoLeader
        expr: sum by (job) (raftfast_leader) < 1 unless on (job) raftfast_ready == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }} has no leader, so it accepts no commands"
      - alert: RaftfastTwoLeaders
        expr: sum by (job) (raftfast_leader) > 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }} has {{ $value }} leaders: the network is split, or they are in two clusters"
      - alert: RaftfastNotReady
        expr: raftfast_ready == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is not ready; its log says what it waits for"
      # The counters also grow during an outage, which has its own alerts.
      - alert: RaftfastOverloaded
        expr: >-
          (raftfast_room_wait_seconds > 1 and raftfast_ready == 1)
          or (
            (increase(raftfast_unsent_commands_total[2m]) > 0 or increase(raftfast_overloaded_checks_total[2m]) > 0)
            and min_over_time(raftfast_ready[2m]) == 1
          )
        for: 3m  # a single refusal counts as an increase for 2 minutes
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is overloaded: calls wait or fail, or it refuses requests"
      - alert: RaftfastMemberSilent
        expr: max by (job, peer) (raftfast_peer_silent_seconds) > 10
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.peer }} is gone or cut off"
      - alert: RaftfastApplyingIsSlow
        expr: raftfast_commit_index - raftfast_applied_index > 1000
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} applies commands more slowly than it receives them"
      - alert: RaftfastDiskIsStalled
        expr: max_over_time(raftfast_disk_stalled[2m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "the disk of {{ $labels.instance }} hangs or is too slow"
      - alert: RaftfastDiskIsSlow
        expr: histogram_quantile(0.99, sum by (job, instance, le) (rate(raftfast_fsync_seconds_bucket[5m]))) > 0.5
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "the disk of {{ $labels.instance }} takes {{ $value | humanizeDuration }} to store log entries"
      - alert: RaftfastDiskIsNearlyFull
        expr: raftfast_disk_shortage > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is short of disk space; commands stop if the majority needs this member"
      - alert: RaftfastCompactionFails
        expr: increase(raftfast_compactions_failed_total[15m]) > 0 unless increase(raftfast_compactions_total[15m]) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} can't store its state, so its disk fills up; its log names the cause"
      - alert: RaftfastClocksDiffer
        expr: abs(raftfast_peer_clock_offset_seconds) > 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "the clocks of {{ $labels.instance }} and {{ $labels.peer }} differ by {{ $value | humanizeDuration }}"
      - alert: RaftfastStatesDiffer
        expr: increase(raftfast_states_different_total[1h]) > 0
        labels: {severity: critical}
        annotations:
          summary: "members of {{ $labels.job }} have different states; the log of {{ $labels.instance }} names them"
      - alert: RaftfastMemberRepaired
        expr: raftfast_repair_backup_info and on (job, instance) increase(raftfast_states_repaired_total[1h]) > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} differed from its cluster and was repaired; {{ $labels.path }} has its former state"
      # For `raftfast govern`.
      - alert: RaftfastNoPrimary
        expr: max by (job) (raftfast_governed_primary) < 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "the servers of {{ $labels.job }} have no primary, so they accept no writes"
      - alert: RaftfastServerDoesNotCount
        expr: max by (job, server) (raftfast_governed_counted) < 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.server }} is down, or does not have the data of its primary"
