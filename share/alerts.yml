# Prometheus alerting rules for every kind of lunode node. Add this file to `rule_files`; see the guide's page on
# monitoring. A rolling restart fires nothing if each member is back within five minutes.
groups:
  - name: lunode
    rules:
      # A target of another job is recognized by the metrics that it had within the last day.
      - alert: LunodeDown
        expr: up{job=~".*lunode.*"} == 0 or up == 0 and on (job, instance) last_over_time(lunode_info[1d])
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} cannot be scraped"
          description: Check the process and its machine.

      # Each restart would reset the timers of the other rules.
      - alert: LunodeRestarting
        expr: changes(process_start_time_seconds[15m]) > 3 and on (job, instance) last_over_time(lunode_info[15m])
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has restarted {{ $value }} times in 15 minutes"
          description: Its log says why it stops.

      - alert: LunodeNoLeader
        expr: lunode_raft_has_leader == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has no leader, and accepts no writes"
          description: The cluster has lost its quorum, or this member is cut off. Run `lunode cluster status`.

      - alert: LunodeNoFailureTolerance
        expr: lunode_raft_failure_tolerance == 0 and lunode_raft_voters > 1
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "The cluster led by {{ $labels.instance }} would not survive one more failure"
          description: Run `lunode cluster status`, then start, repair or add a voter.

      - alert: LunodeMemberUnavailable
        expr: lunode_raft_peer_healthy == 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.peer }} is unreachable or unhealthy, as seen by its leader {{ $labels.instance }}"
          description: Run `lunode cluster status`.

      - alert: LunodePeerDisconnected
        expr: lunode_node_peer_connected == 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has no connection to {{ $labels.peer }}"
          description: Its status page shows the cause.

      - alert: LunodeUnhealthy
        expr: lunode_unsound == 1
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} is in the state {{ $labels.state }}"
          description: Its /readyz names the cause and the remedy.

      - alert: LunodeSelfRepaired
        expr: >-
          increase(lunode_self_repairs_total[1h]) > 0
          or lunode_self_repairs_total > 0 and changes(process_start_time_seconds[1h]) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has repaired its store, its log or its metadata"
          description: Its disk may be failing.

      - alert: LunodeShardsUnhealthy
        expr: lunode_shard_healthy == 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} reports a problem in the sharded deployment"
          description: Run `lunode cluster groups`.

      - alert: LunodeDeployIncomplete
        expr: lunode_deploy == 1
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "A deploy is {{ $labels.state }} on {{ $labels.instance }}"
          description: Run `lunode cluster status` for the reason.

      - alert: LunodeWorkFailed
        expr: lunode_service_failures > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} scheduled calls, effects or sends have failed on {{ $labels.instance }}"
          description: List them with failures() at the prompt of `lunode attach`.

      - alert: LunodeServeFailing
        expr: lunode_service_serve_up == 0
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "The service's serve function is not running on {{ $labels.instance }}"
          description: Its log has the error.

      # A restarted node has no such metric until the backup reports again.
      - alert: LunodeBackupStale
        expr: >-
          lunode_backup_lag_seconds > 300
          or last_over_time(lunode_backup_lag_seconds[1d]) unless lunode_backup_lag_seconds
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "The continuous backup of {{ $labels.instance }} is behind or has stopped"
          description: Check `lunode backup --continuous`.

      - alert: LunodeCertificateExpiring
        expr: lunode_tls_certificate_expiry_time_seconds - time() < 14 * 86400
        labels: { severity: warning }
        annotations:
          summary: "The certificate of {{ $labels.instance }} expires within 14 days"
          description: Replace its files, and send the node SIGHUP.
