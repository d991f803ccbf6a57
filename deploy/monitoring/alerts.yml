# Prometheus alert rules. docs/operate/monitoring.md#alert-rules says what each one means, and what to do.
groups:
  - name: sixfold
    rules:
      # Availability
      - alert: SixfoldNoWriter
        expr: absent(sixfold_vdl{cluster="main"})
        for: 1m
        labels: {severity: critical}
      - alert: SixfoldCommitsWaiting
        expr: sixfold_unacknowledged_bytes > 0 and changes(sixfold_vdl[1m]) == 0
        for: 1m
        labels: {severity: critical}
      - alert: SixfoldNoControlPlane
        expr: absent(sixfold_node_answering)
        for: 1m
        labels: {severity: critical}
      - alert: SixfoldAddressConflict
        expr: sixfold_address_conflict == 1
        labels: {severity: critical}
      - alert: SixfoldRepeatedFailovers
        expr: changes(sixfold_volume_epoch[10m]) > 2
        labels: {severity: warning}
      - alert: SixfoldCrashLoop
        expr: sixfold_process_crashes > 2
        labels: {severity: warning}
      - alert: SixfoldEventLoopBlocked
        expr: increase(sixfold_event_loop_blocked_seconds_total[5m]) > 10
        labels: {severity: warning}
      - alert: SixfoldTokenExpires
        expr: 0 < (sixfold_token_expiry_timestamp_seconds - time()) < 7 * 86400
        labels: {severity: warning}

      # Durability
      - alert: SixfoldMachineDown
        expr: sixfold_machine_answering == 0
        for: 1m
        labels: {severity: warning}
      - alert: SixfoldStorageNodeDown
        expr: sixfold_node_answering == 0
        for: 1m
        labels: {severity: warning}
      - alert: SixfoldDiskLow
        expr: sixfold_free_bytes < 10e9
        labels: {severity: critical}
      - alert: SixfoldHistoryShort
        expr: sixfold_volume_history_needed_bytes > 0
        for: 15m
        labels: {severity: warning}
      - alert: SixfoldDataCorruption
        expr: increase(sixfold_scrub_damage_total[1d]) > 0
        labels: {severity: critical}
      - alert: SixfoldNoBackup
        expr: sixfold_backup_enabled == 0
        for: 1h
        labels: {severity: warning}
      - alert: SixfoldBackupBehind
        expr: sixfold_backup_behind_seconds > 60 or sixfold_backup_held == 1
        for: 5m
        labels: {severity: warning}
      - alert: SixfoldBackupDamaged
        expr: sixfold_backup_verify_problems > 0
        labels: {severity: critical}
      - alert: SixfoldScheduleOverdue
        expr: sixfold_schedule_overdue_seconds > 3600
        labels: {severity: warning}
      - alert: SixfoldClockSkew
        expr: sixfold_clock_skew_seconds > 0
        for: 1m
        labels: {severity: warning}
      - alert: SixfoldClockJump
        expr: sixfold_clock_jump_seconds != 0
        for: 1m
        labels: {severity: warning}

      # Instances
      - alert: SixfoldReplicaLag
        expr: sixfold_lag_bytes > 100e6
        for: 5m
        labels: {severity: warning}
      - alert: SixfoldInstanceNotServing
        expr: sixfold_serves == 0
        for: 5m
        labels: {severity: warning}
      - alert: SixfoldReaderRestarts
        expr: increase(sixfold_fell_behind_total[1h]) > 2
        labels: {severity: warning}
      - alert: SixfoldStaleIndexes
        expr: sixfold_stale_indexes > 0
        labels: {severity: warning}
