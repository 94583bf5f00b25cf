# Three RewindDB servers that find each other, with a vault for their backups. docs/deployment.md says how to start them.
name: rewinddb

x-server: &server
  image: rewinddb
  command:
    - serve
    - --bind=all
    - --data-dir=/data/rewinddb
    - --peers=db1,db2,db3
    - --secret-file=/run/secrets/cluster
    - --bootstrap-vault=file:///vault
  environment:
    REWINDDB_PASSWORD_FILE: /run/secrets/password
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

  # Has all changes and an image each night kept in the vault, which is verified weekly. It ends once that is arranged.
  backups:
    image: rewinddb
    entrypoint: [sh, -ec]
    command:
      - |
        on="--connect db1 --password-file /run/secrets/password"
        schedules=$$(rewinddb schedule list $$on)
        if ! echo "$$schedules" | grep -q "^nightly:"; then
          rewinddb vault list $$on | grep -q "^main:" || rewinddb vault add main file:///vault --window-days 14 $$on
          rewinddb backup $$on
          rewinddb schedule add nightly "0 3 * * *" $$on
        fi
        echo "$$schedules" | grep -q "^weekly-verify:" || rewinddb schedule add weekly-verify "0 5 * * 0" --action verify $$on
    secrets: [password]
    restart: on-failure
    depends_on:
      db1: {condition: service_healthy}

volumes:
  db1:
  db2:
  db3:
  vault:

secrets:
  cluster: {file: cluster.secret}
  password: {file: password.secret}
