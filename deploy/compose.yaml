# A trial: three RewindDB servers and their vault on one host, without TLS or encryption. See docs/deployment.md.
name: rewinddb

x-server: &server
  image: rewinddb
  command:
    - serve
    - --bind=all
    - --data-dir=/data/rewinddb
    - --peers=db1,db2,db3
    - --secret-file=/run/secrets/cluster
    - --config=/settings/rewinddb.yaml
  environment:
    REWINDDB_PASSWORD_FILE: /run/secrets/password
    REWINDDB_CLIENT_PASSWORD_FILE: /run/secrets/password
  configs: [{source: settings, target: /settings/rewinddb.yaml}]
  secrets: [cluster, password]
  restart: unless-stopped
  # Queries have 10 s to end, writing what is in memory takes 60 s at most.
  stop_grace_period: 90s
  healthcheck:
    test: [CMD, python3, -c, "import urllib.request as u; u.urlopen('http://127.0.0.1:8080/health/ready')"]
    interval: 10s
    timeout: 5s
    start_period: 60s

services:
  db1:
    <<: *server
    volumes: ["db1:/data", "vault:/vault"]
    ports: ["127.0.0.1:28015:28015", "127.0.0.1:8080:8080"]
  db2:
    <<: *server
    volumes: ["db2:/data", "vault:/vault"]
    ports: ["127.0.0.1:28016:28015", "127.0.0.1:8081:8080"]
  db3:
    <<: *server
    volumes: ["db3:/data", "vault:/vault"]
    ports: ["127.0.0.1:28017:28015", "127.0.0.1:8082:8080"]

configs:
  settings:
    content: |
      bootstrap:
        # Backups go here. If all data volumes are lost, the servers restore themselves from it.
        vault: &vault file:///vault
      backup:
        vaults:
          - name: main
            url: *vault
            retention: {window_days: 14}
        schedules:
          - {name: nightly, cron: "0 3 * * *"}
          - {name: weekly-verify, cron: "0 5 * * 0", action: verify}

volumes:
  db1:
  db2:
  db3:
  vault:

secrets:
  cluster: {file: cluster.secret}
  password: {file: password.secret}
