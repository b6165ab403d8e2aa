# Scrape configuration for the agents. By default their HTTP API listens only on loopback. Either forward
# the metrics with a Prometheus or exporter on each host, or listen on a private address and allow writes from
# localhost only (docs/security.md, "Restrict the HTTP API").

rule_files: [/etc/prometheus/rules/alerts.yml]

scrape_configs:
  - job_name: svcmesh-dc1
    metrics_path: /v1/agent/metrics
    params: { format: [prometheus] }
    # If ACLs are enabled, use a token with agent:read permission:
    # authorization: { credentials: TOKEN }
    static_configs:
      - targets: ["10.0.0.1:8500", "10.0.0.2:8500", "10.0.0.3:8500"]
