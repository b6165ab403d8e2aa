# Scrapes the servers of one datacenter. docs/operate/monitoring.md explains how to prepare them.

global: { scrape_interval: 15s, evaluation_interval: 15s }
rule_files: [/etc/prometheus/rules/*.yml]

scrape_configs:
  - job_name: svcmesh-dc1
    metrics_path: /v1/agent/metrics
    params: { format: [prometheus] }
    scheme: https
    tls_config: &tls { ca_file: /etc/prometheus/svcmesh-ca.pem, server_name: server.dc1.consul }
    authorization: &token { credentials_file: /etc/prometheus/svcmesh.token }
    static_configs: &servers
      - targets: ["10.0.0.1:8501", "10.0.0.2:8501", "10.0.0.3:8501"]

  - job_name: svcmesh-dc1-services
    metrics_path: /v1/agent/metrics/services
    scheme: https
    tls_config: *tls
    authorization: *token
    static_configs: *servers
