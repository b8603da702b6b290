# Scrapes one cluster. Use one job for each cluster, and start its name with `quorate`.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - alerts.yml

scrape_configs:
  - job_name: quorate
    scheme: https
    tls_config:
      ca_file: quorate-ca.pem
    # quorate token create prometheus --metrics-only > quorate-token
    authorization:
      credentials_file: quorate-token
    # List every node, and no load balancer: most metrics describe one node.
    static_configs:
      - targets: ["node-1:7400", "node-2:7400", "node-3:7400"]
