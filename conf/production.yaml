# A protected cluster of three servers, which all have this file. docs/deployment.md creates the files that it names.
# Change the peers and the vault. single.yaml lists every setting.

cluster:
  peers: [db1.example.org, db2.example.org, db3.example.org]
  secret_file: /etc/rewinddb/cluster.secret
  address: 0.0.0.0
  tls: {certificate_file: /etc/rewinddb/server.pem, key_file: /etc/rewinddb/server.key, ca_file: /etc/rewinddb/ca.pem}

driver:
  address: 0.0.0.0
  tls: {certificate_file: /etc/rewinddb/server.pem, key_file: /etc/rewinddb/server.key}

# The console, health checks and metrics.
http:
  address: 0.0.0.0
  tls: {certificate_file: /etc/rewinddb/server.pem, key_file: /etc/rewinddb/server.key}

admin:
  initial_password_file: /etc/rewinddb/password

# If no server has data, they restore this vault, with the key and options below. Its bucket or directory must exist.
bootstrap:
  vault: &vault s3://my-bucket/rewinddb
  standby: false

# The leader creates these rows if they are missing, and takes the first backup.
backup:
  vaults:
    - name: main
      url: *vault
      key_file: /etc/rewinddb/vault.key
      options_file: /etc/rewinddb/s3.json
      retention: {window_days: 14}
  schedules:
    - {name: nightly, cron: "0 3 * * *"}
    - {name: weekly-verify, cron: "0 5 * * 0", action: verify}
    - {name: weekly-drill, cron: "0 6 * * 0", action: drill}
