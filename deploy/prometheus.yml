# Has Prometheus read RewindDB's figures. Put your servers under `targets`, and the password of the user `monitor`
# into the file.
global:
  scrape_interval: 15s

rule_files: [alerts.yml]

scrape_configs:
  - job_name: rewinddb
    basic_auth:
      username: monitor
      password_file: rewinddb-monitor-password
    # With http.tls, as in production.yaml:
    # scheme: https
    # tls_config: {ca_file: rewinddb-ca.pem}
    static_configs:
      - targets: ["127.0.0.1:8080"]
    # On Kubernetes, use this in place of static_configs. Scraping by annotation does not work: /metrics needs a login.
    # dns_sd_configs:
    #   - {names: [rewinddb.default.svc.cluster.local], type: A, port: 8080}
