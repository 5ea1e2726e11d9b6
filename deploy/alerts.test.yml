# Which alerts fire after which event: promtool test rules alerts.test.yml
rule_files: [alerts.yml]
evaluation_interval: 1m

tests:
  # All is well, long after a replay.
  - interval: 1m
    input_series:
      - &leads { series: 'glockwork_leader', values: 1+0x10 }
      - &serves { series: 'glockwork_slots{phase="serving"}', values: 256+0x10 }
      - { series: 'glockwork_node_replays_total{job="nodes"}', values: 0 1+0x9 }
      - { series: 'process_start_time_seconds{job="nodes"}', values: 0+0x10 }
    promql_expr_test:
      - expr: &firing count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples: []

  # The last lock server ends, and its metrics with it.
  - interval: 1m
    input_series:
      - { series: 'glockwork_leader', values: 1 stale }
      - { series: 'glockwork_slots{phase="serving"}', values: 256 stale }
      - { series: 'up{job="lock-servers"}', values: 1 0 0 0 }
    promql_expr_test:
      - expr: *firing
        eval_time: 3m
        exp_samples:
          - { labels: '{alertname="NobodyLeads"}', value: 1 }
          - { labels: '{alertname="ServerDown"}', value: 1 }
          - { labels: '{alertname="SlotsNotServed"}', value: 1 }

  # A server with a broken slot restarts between two scrapes.
  - interval: 1m
    input_series:
      - *leads
      - *serves
      - { series: 'process_start_time_seconds{job="lock-servers"}', values: 0 0 90 90 }
      - { series: 'glockwork_slots{phase="broken"}', values: 0 1 0 0 }
    promql_expr_test:
      - expr: *firing
        eval_time: 3m
        exp_samples:
          - { labels: '{alertname="ServerRestarted"}', value: 1 }
          - { labels: '{alertname="SlotBroken"}', value: 1 }

  # A server loses its lease before its first scrape.
  - interval: 1m
    input_series:
      - *leads
      - *serves
      - { series: 'process_start_time_seconds{job="lock-servers"}', values: 0 0 0 }
      - { series: 'glockwork_false_failovers_total{job="lock-servers"}', values: 1 1 1 }
    promql_expr_test:
      - expr: *firing
        eval_time: 2m
        exp_samples:
          - { labels: '{alertname="FalseFailovers"}', value: 1 }

  # A survivor replays a journal.
  - interval: 1m
    input_series:
      - *leads
      - *serves
      - { series: 'process_start_time_seconds{job="nodes"}', values: 0+0x10 }
      - { series: 'glockwork_node_replays_total{job="nodes"}', values: 0+0x8 1 1 }
    promql_expr_test:
      - expr: *firing
        eval_time: 10m
        exp_samples:
          - { labels: '{alertname="NodeLosesData"}', value: 1 }

  # A node replays the journal of its predecessor, which had replayed one, too.
  - interval: 1m
    input_series:
      - *leads
      - *serves
      - { series: 'process_start_time_seconds{job="nodes"}', values: 0+0x8 500 500 }
      - { series: 'glockwork_node_replays_total{job="nodes"}', values: 1+0x10 }
    promql_expr_test:
      - expr: *firing
        eval_time: 10m
        exp_samples:
          - { labels: '{alertname="NodeLosesData"}', value: 1 }
          - { labels: '{alertname="NodeRestarted"}', value: 1 }

  # No node is left to replay.
  - interval: 1m
    input_series:
      - *leads
      - *serves
      - { series: 'glockwork_sessions{state="dead"}', values: 0 1 1 1 }
      - { series: 'up{job="nodes"}', values: 1 0 0 0 }
    promql_expr_test:
      - expr: *firing
        eval_time: 3m
        exp_samples:
          - { labels: '{alertname="NodeDown"}', value: 1 }
          - { labels: '{alertname="NodeLosesData"}', value: 1 }

  # A fence fails, and a node waits for a lock of the dead one.
  - interval: 1m
    input_series:
      - *leads
      - *serves
      - { series: 'glockwork_sessions{state="blocked"}', values: 0 1 1 1 }
      - { series: 'glockwork_node_busy_seconds', values: 0 0 60 120 }
    promql_expr_test:
      - expr: *firing
        eval_time: 3m
        exp_samples:
          - { labels: '{alertname="FenceFails"}', value: 1 }
          - { labels: '{alertname="NodeStalls"}', value: 1 }

  # A mount pauses and resumes. Later it is declared dead, and joins again.
  - interval: 1m
    input_series:
      - *leads
      - *serves
      - { series: 'glockwork_node_mount_paused_seconds', values: 0 3 63 0 0 0 0 0 0 }
      - { series: 'glockwork_node_mount_failed', values: 0 0 0 0 0 1 0 0 0 }
    promql_expr_test:
      - { expr: *firing, eval_time: 1m, exp_samples: [] }
      - expr: *firing
        eval_time: 2m
        exp_samples:
          - { labels: '{alertname="MountPaused"}', value: 1 }
      - { expr: *firing, eval_time: 3m, exp_samples: [] }
      - expr: *firing
        eval_time: 5m
        exp_samples:
          - { labels: '{alertname="MountFailed"}', value: 1 }
      - { expr: *firing, eval_time: 8m, exp_samples: [] }

  # A disk hangs.
  - interval: 1m
    input_series:
      - *leads
      - *serves
      - { series: 'glockwork_node_disk_wait_seconds{instance="node1",disk="/dev/sdb"}', values: 0 0 50 }
    alert_rule_test:
      - alertname: DiskHangs
        eval_time: 2m
        exp_alerts:
          - exp_labels: { instance: node1, disk: /dev/sdb }
            exp_annotations: { summary: the disk /dev/sdb of node1 is not responding }

  # Two certificates come within 30 days of their end. The server's is renewed.
  - interval: 1m
    input_series:
      - *leads
      - *serves
      - { series: 'glockwork_certificate_expiry_timestamp_seconds{instance="dlm1"}', values: 2592090+0x2 9000000 }
      - { series: 'glockwork_node_certificate_expiry_timestamp_seconds{instance="node1"}', values: 2592090+0x3 }
    promql_expr_test:
      - { expr: *firing, eval_time: 1m, exp_samples: [] }
      - { expr: *firing, eval_time: 2m, exp_samples: [{ labels: '{alertname="CertificateExpires"}', value: 2 }] }
      - { expr: *firing, eval_time: 3m, exp_samples: [{ labels: '{alertname="CertificateExpires"}', value: 1 }] }

  # A server cannot reach another, while all slots are served.
  - interval: 1m
    input_series:
      - *leads
      - *serves
      - { series: 'glockwork_link_trouble{instance="dlm1",kind="unreachable",peer="server 2"}', values: _ 1 1 }
    alert_rule_test:
      - alertname: LinkTrouble
        eval_time: 2m
        exp_alerts:
          - exp_labels: { instance: dlm1, kind: unreachable, peer: server 2 }
            exp_annotations: { summary: "the link between dlm1 and server 2 is in trouble: unreachable" }
