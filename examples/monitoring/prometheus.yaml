# Prometheus settings for alerts.yaml: one job per cluster, with a name that starts with leto.
rule_files: [alerts.yaml]
scrape_configs:
  - job_name: leto
    scrape_interval: 5s
    static_configs:
      - targets: ["10.0.0.1:9379", "10.0.0.2:9379", "10.0.0.3:9379"]
