# What somebody has to look at; docs/monitoring.md says which metrics there are, docs/recovery.md what to do.
#
# A process that ends takes its metrics along, often before anybody has read them. So these rules ask those that
# survive, count a missing sum as 0, and take the first value of a young process for an increase.
# To test them: promtool test rules alerts.test.yml
groups:
  - name: glockwork
    rules:
      - alert: NobodyLeads
        expr: (sum(glockwork_leader) or vector(0)) == 0
        for: 10s
        annotations: { summary: "no lock server leads: a majority has to run and reach each other" }
      - alert: ServerDown
        expr: up{job="lock-servers"} == 0
        for: 30s
        annotations: { summary: "{{ $labels.instance }} does not answer" }
      # A server whose disk fails ends, and is started again long before ServerDown fires.
      - alert: ServerRestarted
        expr: changes(process_start_time_seconds{job="lock-servers"}[5m]) > 0
        annotations: { summary: "{{ $labels.instance }} has restarted: if nobody meant that, look at its log and its disk" }
      - alert: NodeDown
        expr: up{job="nodes"} == 0
        for: 60s
        annotations: { summary: "{{ $labels.instance }} does not answer" }
      - alert: NodeRestarted
        expr: changes(process_start_time_seconds{job="nodes"}[5m]) > 0
        annotations: { summary: "{{ $labels.instance }} has restarted: if nobody meant that, look at its log" }
      - alert: NodeStalls
        expr: glockwork_node_busy_seconds > 30
        annotations: { summary: "{{ $labels.instance }} hangs: its /health says in what" }
      - alert: DiskHangs
        expr: glockwork_node_disk_wait_seconds > 30
        annotations: { summary: "the disk {{ $labels.disk }} of {{ $labels.instance }} does not answer" }
      - alert: MountPaused
        expr: glockwork_node_mount_paused_seconds > 10
        annotations: { summary: "programs on {{ $labels.instance }} wait, because no leader renews its lease" }
      # A mount that joins again may have failed for only one scrape.
      - alert: MountFailed
        expr: max_over_time(glockwork_node_mount_failed[1m]) > 0
        annotations: { summary: "the mount of {{ $labels.instance }} answers EIO: its /health says why" }
      # A node that cannot write back ends at once and leaves a dirty journal. A survivor replays it, or a node that
      # starts does, or the lock servers still wait for one of these.
      - alert: NodeLosesData
        expr: >
          count(
            increase(glockwork_node_replays_total[5m]) > 0
            or (glockwork_node_replays_total > 0 and time() - process_start_time_seconds < 300)
            or max_over_time(glockwork_sessions{state="dead"}[5m]) > 0
          ) > 0
        annotations: { summary: "a node has ended without writing back to the volume: look at its log" }
      - alert: CertificateExpires
        expr: >
          glockwork_certificate_expiry_timestamp_seconds - time() < 30 * 86400
          or glockwork_node_certificate_expiry_timestamp_seconds - time() < 30 * 86400
        annotations: { summary: "the certificate of {{ $labels.instance }} or its authority's expires within 30 days" }
      - alert: FenceFails
        expr: max(glockwork_sessions{state="blocked"}) > 0
        for: 60s
        annotations: { summary: "a dead session keeps its locks: look at the fence command" }
      - alert: SlotBroken
        expr: sum(max_over_time(glockwork_slots{phase="broken"}[5m])) > 0
        annotations: { summary: "a lock server has a slot whose table contradicts itself" }
      - alert: SlotsNotServed
        expr: (sum(glockwork_slots{phase="serving"}) or vector(0)) < 256
        for: 30s
        annotations: { summary: "only {{ $value }} of 256 slots are served" }
      - alert: LinkTrouble
        expr: glockwork_link_trouble > 0
        for: 30s
        annotations: { summary: "the link between {{ $labels.instance }} and {{ $labels.peer }} is in trouble: {{ $labels.kind }}" }
      - alert: FalseFailovers
        expr: >
          increase(glockwork_false_failovers_total[5m]) > 0
          or (glockwork_false_failovers_total > 0 and time() - process_start_time_seconds < 300)
        annotations: { summary: "{{ $labels.instance }} is too busy to keep its lease" }
