# Prometheus scrapes the members by their host names on the cluster's network.
global:
  scrape_interval: 5s
  evaluation_interval: 5s

rule_files: [/etc/prometheus/alerts.yml]

scrape_configs:
  - job_name: lock-servers
    static_configs:
      - targets: ["dlm1:7180", "dlm2:7180", "dlm3:7180"]

  - job_name: nodes
    static_configs:
      - targets: ["node1:7191", "node2:7191", "node3:7191", "node4:7191"]
