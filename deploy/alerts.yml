# Prometheus alerting rules for Glockwork. docs/monitoring.md describes the metrics, and what to do about each alert.
#
# The metrics of a process disappear when it exits, often before Prometheus has scraped their last values. So these
# rules use the metrics of the surviving processes, treat a missing sum as 0, and treat a nonzero counter in a recently
# started process as an increase.
#
# To test the rules: promtool test rules alerts.test.yml
groups:
  - name: glockwork
    rules:
      - alert: NobodyLeads
        expr: (sum(glockwork_leader) or vector(0)) == 0
        for: 10s
        annotations: { summary: "there is no leader: a majority of the lock servers must be running and connected" }
      - alert: ServerDown
        expr: up{job="lock-servers"} == 0
        for: 30s
        annotations: { summary: "{{ $labels.instance }} is not responding" }
      # A server exits if its disk fails, and is restarted long before ServerDown would fire.
      - alert: ServerRestarted
        expr: changes(process_start_time_seconds{job="lock-servers"}[5m]) > 0
        annotations: { summary: "{{ $labels.instance }} has restarted: if this was not planned, check its log and its disk" }
      - alert: NodeDown
        expr: up{job="nodes"} == 0
        for: 60s
        annotations: { summary: "{{ $labels.instance }} is not responding" }
      - alert: NodeRestarted
        expr: changes(process_start_time_seconds{job="nodes"}[5m]) > 0
        annotations: { summary: "{{ $labels.instance }} has restarted: if this was not planned, check its log" }
      - alert: NodeStalls
        expr: glockwork_node_busy_seconds > 30
        annotations: { summary: "background work on {{ $labels.instance }} is stuck: its /health names the operation" }
      - alert: DiskHangs
        expr: glockwork_node_disk_wait_seconds > 30
        annotations: { summary: "the disk {{ $labels.disk }} of {{ $labels.instance }} is not responding" }
      - alert: MountPaused
        expr: glockwork_node_mount_paused_seconds > 10
        annotations: { summary: "the mount of {{ $labels.instance }} is paused, because it cannot renew its lease" }
      # A failed mount can rejoin the cluster so quickly that only one scrape sees the failure.
      - alert: MountFailed
        expr: max_over_time(glockwork_node_mount_failed[1m]) > 0
        annotations: { summary: "the mount of {{ $labels.instance }} has failed and returns EIO: its /health gives the reason" }
      # A node that cannot write back its data exits immediately, and leaves a dirty journal. The expression covers
      # three cases: a surviving node has replayed the journal, a newly started node has replayed it, or the lock
      # servers still have the dead session because they are waiting for the replay.
      - alert: NodeLosesData
        expr: >
          count(
            increase(glockwork_node_replays_total[5m]) > 0
            or (glockwork_node_replays_total > 0 and time() - process_start_time_seconds < 300)
            or max_over_time(glockwork_sessions{state="dead"}[5m]) > 0
          ) > 0
        annotations: { summary: "a node has exited without writing its data back to the volume: check its log" }
      - alert: CertificateExpires
        expr: >
          glockwork_certificate_expiry_timestamp_seconds - time() < 30 * 86400
          or glockwork_node_certificate_expiry_timestamp_seconds - time() < 30 * 86400
        annotations: { summary: "the certificate of {{ $labels.instance }} or its CA certificate expires within 30 days" }
      - alert: FenceFails
        expr: max(glockwork_sessions{state="blocked"}) > 0
        for: 60s
        annotations: { summary: "a dead session still holds its locks: check the fence command" }
      - alert: SlotBroken
        expr: sum(max_over_time(glockwork_slots{phase="broken"}[5m])) > 0
        annotations: { summary: "a lock server has a slot whose lock table is incomplete or inconsistent" }
      - alert: SlotsNotServed
        expr: (sum(glockwork_slots{phase="serving"}) or vector(0)) < 256
        for: 30s
        annotations: { summary: "only {{ $value }} of 256 slots are being served" }
      - alert: LinkTrouble
        expr: glockwork_link_trouble > 0
        for: 30s
        annotations: { summary: "the link between {{ $labels.instance }} and {{ $labels.peer }} is in trouble: {{ $labels.kind }}" }
      - alert: FalseFailovers
        expr: >
          increase(glockwork_false_failovers_total[5m]) > 0
          or (glockwork_false_failovers_total > 0 and time() - process_start_time_seconds < 300)
        annotations: { summary: "{{ $labels.instance }} lost its lease while running: check its CPU load and its disk" }
