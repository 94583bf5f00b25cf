# A single server with local storage. Start it with
#
#     rewinddb serve --config conf/single.yaml
#
# Every setting is listed with its default, so an empty file is equivalent. Flags of `rewinddb serve`
# override the file. Sizes are in bytes, times in milliseconds; 1_000 is the same as 1000. A wrong key, type
# or value is rejected at startup. `rewinddb serve --config FILE --check-config` validates a file without starting.

server:
  # The server's name in system tables. Empty: the host name.
  name: ""
  # The data directory. It is created if missing, and only one server can use it at a time.
  data_dir: rewinddb_data
  # Refuse to start if the data directory is missing or empty, which for an existing server means that its disk is not
  # mounted.
  expect_data: false
  # How long running queries may continue after SIGTERM before they are cancelled.
  shutdown_timeout_ms: 10_000
  # The number of reader processes, which serve reads on the driver port, or `auto` to start them under load
  # (docs/sizing.md#readers).
  readers: auto

# The port for client drivers. Port 0 selects any free port.
driver:
  # 127.0.0.1 accepts only local connections. 0.0.0.0 listens on all interfaces: set a password for `admin` first.
  address: 127.0.0.1
  port: 28015
  # A certificate and its key (PEM files) enable TLS. With ca_file, clients must present a certificate signed by that
  # CA.
  tls:
    certificate_file: ""
    key_file: ""
    ca_file: ""
  # Proxy mode (docs/proxy-mode.md): client connections are relayed to a RethinkDB cluster.
  upstream:
    # The cluster's servers as host or host:port, separated by commas. Empty: proxy mode is off.
    servers: ""
    # The CA certificates to trust, if the cluster's driver ports use TLS.
    ca_file: ""

# The port for connections between servers.
cluster:
  # false: the port stays closed, and the server runs standalone.
  enabled: true
  address: 127.0.0.1
  port: 29015
  # The address at which other servers reach this one, as host or host:port. Empty: `address`, or the host name if the
  # server listens on all interfaces.
  advertise: ""
  # Additional addresses of this server, as host or host:port, which `server_status` lists for clients.
  aliases: []
  # A token from `rewinddb member invite`, with which a server with an empty data directory joins the cluster. It is
  # ignored once the server is a member, so it can stay in the file.
  join: ""
  # Automatic discovery (docs/cluster.md): the names of all servers, as host or host:port, and a file whose first line
  # is a shared secret. Both must be the same on all servers. With only the file, a server admits others that have the
  # secret.
  peers: []
  secret_file: ""
  # Turns the data directory into a new single-member cluster. Use it for a copy of another server's directory, or for
  # the last member of a cluster that has permanently lost its quorum. Remove it afterwards, so that the next recovery
  # is also your decision (docs/disaster-recovery.md#the-quorum-is-lost).
  as_new_cluster: false
  # With both `peers` and `as_new_cluster`: how long to wait for unresponsive peers before regarding them as lost.
  recovery_wait_ms: 20_000
  # A follower starts an election after one to two times this long without a message from the leader. Network latency
  # should be below a tenth of it, and process pauses shorter than it.
  election_timeout_ms: 600
  # A certificate, its key and the CA that signed all members' certificates (PEM files) enable TLS between members.
  tls:
    certificate_file: ""
    key_file: ""
    ca_file: ""

# The HTTP port, which serves the web console and metrics.
http:
  # false closes the port.
  enabled: true
  address: 127.0.0.1
  port: 8080
  # The host names of a reverse proxy in front of the console, such as db.example.org (docs/reverse-proxy.md).
  hosts: []
  # The path prefix under which the reverse proxy serves the console, such as /db.
  path: ""
  # A label such as production or staging. The console shows it on every page, with its own colour.
  environment: ""
  # A certificate and its key (PEM files) enable HTTPS. With ca_file, browsers must present a certificate signed by
  # that CA.
  tls:
    certificate_file: ""
    key_file: ""
    ca_file: ""

storage:
  # The size of the row cache, from 8 MiB to 64 TiB. auto: the memory available at startup, less 1 GiB for the server
  # and its queries, divided by two, but at least 100 MiB. Set it explicitly if several servers share a machine.
  cache_bytes: auto
  # The compression of new storage files: lz4 or zstd. With zstd, files are a quarter smaller, loads cost 5% more, and
  # scans of uncached rows cost twice as much.
  compression: lz4
  # How often applied rows are flushed to the storage engine's files. This bounds the log replay after a crash;
  # unflushed rows are safe in the log.
  flush_interval_ms: 60_000
  # The read rate of the scrub and of the comparison of the members (docs/storage-damage.md). 0 disables both.
  scrub_bytes_per_second: 8_388_608

log:
  # The size of one WAL segment file.
  segment_bytes: 67_108_864
  # How much log is retained after its rows have been flushed. 0: none.
  retain_bytes: 268_435_456
  # How much log is retained for lagging members and open change streams. A member that lags further gets a snapshot,
  # unless it is already catching up.
  catch_up_bytes: 1_073_741_824
  # The limit on writes that are waiting to become durable. Beyond it, writes are rejected and can be retried.
  uncommitted_bytes: 268_435_456

# Local checkpoints, for point-in-time recovery without a vault (docs/point-in-time-recovery.md#without-a-vault). They share files
# with the live data, so they take space only for what has changed since.
checkpoints:
  # The percentage of the disk that checkpoints and their log may use. 0: disabled.
  disk_percent: 20
  # The maximum retention. Deleted data stays in checkpoints for this long.
  keep_ms: 604_800_000

writes:
  # The default for new tables. hard: a write is on disk before it is acknowledged. soft: a sole voter syncs it shortly
  # afterwards.
  durability: hard
  # false: write hooks do not run.
  hooks: true

limits:
  # The maximum size of a query.
  query_bytes: 134_217_727
  # The maximum array length, unless a query sets array_limit.
  array_limit: 100_000
  # The server's memory limit, including the cache. Beyond it, the largest query, cursor or changefeed queue fails. From
  # 64 MiB to 64 TiB, or auto: seven eighths of what the machine, the container or `ulimit` allows at startup.
  memory_bytes: auto
  # The maximum number of client connections.
  connections: 10_000
  # The maximum number of concurrent queries per connection.
  queries_in_flight: 1024
  # How long a new connection may take to authenticate.
  handshake_timeout_ms: 10_000
  # The most rows and bytes that an atomic query or an atomic undo may write (docs/atomic-queries.md#limits).
  atomic_rows: 10_000
  atomic_bytes: 16_777_216
  # How long an attempt of an atomic query may run. Only a third of the time counts while the server waits or gets no
  # CPU, so the query can delay other writes for up to three times as long.
  atomic_time_ms: 10_000
  # The most rows that a live query may read for one result, and the most bytes in that result
  # (docs/live-queries.md#limits).
  live_rows: 100_000
  live_bytes: 1_048_576
  # The memory of all live queries together. Those of one user may take nine tenths of it.
  live_memory_bytes: 268_435_456
  # The most rows per second that row expiry deletes, in all tables together (docs/row-expiry.md).
  expiry_rows_per_second: 5000

# Features that RethinkDB lacks, such as atomic queries, are refused while the data may still pass to it
# (docs/atomic-queries.md#cutovers). Set this on every member.
features:
  # true: allow them although a cutover can still be rolled back. RethinkDB does not honor them.
  allow_during_cutover: false

# The password that `admin` gets at startup if it has none. Empty: no password, as in RethinkDB. Prefer the file, whose
# first line is the password. In containers, use the variables REWINDDB_PASSWORD or REWINDDB_PASSWORD_FILE instead.
admin:
  # The password, or a file that has it.
  initial_password: ""
  initial_password_file: ""
  # Refuse to start if remote clients could log in and `admin` has no password. REWINDDB_REQUIRE_PASSWORD also sets
  # this. With RethinkDB's command line or configuration file, the default is false.
  require_password: true
  # For a lost password: the first line of this file replaces the password of `admin` at every start.
  reset_password_file: ""

# ReQL terms that access resources outside the database, and query planning.
reql:
  # r.http: lets queries make the server fetch URLs. http_private_addresses also allows loopback and private networks.
  http_enabled: false
  http_private_addresses: false
  # The maximum size of an r.http response after decompression.
  http_max_bytes: 67_108_864
  # r.js: lets queries run JavaScript, in sandboxed processes without file or network access.
  js_enabled: true
  # false: filters, sorts and joins scan the table, even if an index could find their rows (docs/filters.md).
  filter_uses_indexes: true
  # Memory of each process for the statistics per shape of query (docs/query-statistics.md). 0: keep none.
  query_stats_bytes: 1048576

# Continuous backup (docs/backup.md).
backup:
  # false: this server accepts no vaults or schedules.
  enabled: true
  # The most log retained for required vaults that are not archiving it, and never more than half of the disk space that
  # is free without the log. See docs/vaults.md#when-a-vault-is-unavailable.
  max_log_bytes: 8_589_934_592
  # The rate limit for reading a base backup. 0: no limit.
  max_bytes_per_second: 0
  # The most incremental base backups after a full one. 0: every backup is full.
  max_incremental_backups: 14
  # A vault operation that makes no progress for this long counts as stalled.
  stall_timeout_ms: 600_000
  # The archive lag, and the age of the newest backup, above which current_issues reports an issue. An age of 0 disables
  # that check.
  alarm_gap_ms: 60_000
  alarm_age_ms: 172_800_000
  # Rows of the system tables `vaults` and `backup_schedules`, which the leader creates if they are missing
  # (docs/backup.md#in-the-settings-file).
  vaults: []
  schedules: []

# The vault to restore from when no server has data (docs/disaster-recovery.md). A server with an empty data directory
# restores the newest state in it, or stays unready and logs why. If the vault is empty, the cluster starts empty.
bootstrap:
  # The vault's URL. Empty: a server without data starts an empty database.
  vault: ""
  # A prefix of the cluster ID, needed if the vault holds several clusters and does not show which one is current.
  cluster: ""
  # The same as a vault's fields of these names (docs/system-tables.md#vaults). Empty: those of the entry of
  # backup.vaults with this URL.
  key_file: ""
  passphrase_file: ""
  options_file: ""
  # Keep replaying the vault, and serve no queries until `rewinddb standby promote` (docs/standby.md).
  standby: false
  # How far a standby stays behind the cluster.
  delay_ms: 0

# When alert targets are notified (docs/monitoring.md#alerts).
alerts:
  # How long an issue must last before it is sent. A new leader needs a few seconds to learn the state of the cluster.
  begin_after_ms: 30_000
  # How long an issue must be absent to count as resolved. This doubles, up to an hour, each time it recurs within an
  # hour.
  end_after_ms: 60_000

# Writable copies of the whole database, served alongside this server (docs/branches.md).
branches:
  # The maximum number of branches. 0: disabled.
  limit: 50
  # Each branch gets the first free port from this one on, at the address of `driver`.
  first_port: 28100
  # The disk quota of all branches, excluding files shared with this server. Beyond it, they become read-only. From 1
  # MiB to 64 TiB, or auto: a quarter of the disk.
  max_bytes: auto
  # The default lifetime of a branch. 0: unlimited.
  keep_ms: 604_800_000
  # A branch's process stops after this long without a connection. The next connection restarts it.
  idle_ms: 600_000
  # The cache size of each branch.
  cache_bytes: 67_108_864

# The source of live replication, whose tables are copied here and are read-only (docs/live-replication.md). Replication
# begins when the server starts with this setting, and continues until `rewinddb replicate --stop`. Changes take effect
# at the next start. At most one source is allowed:
#
#   - url: rethinkdb://admin@db1:28015,db2:28015
#     password_file: /etc/rewinddb/source-password   # its first line; the user needs read permission on the tables
#     tls_ca_file: ""                                # a CA in PEM format: connects with TLS
#     only: shop, users.accounts                     # databases and tables. Empty: all
#     max_bytes_per_second: 0                        # of rows, while tables are copied or compared. 0: no limit
#     full_speed: false                              # true: do not slow down for the source's other clients
sources: []

logging:
  # debug, info, warning or error.
  level: info
  # text, or json for one object per line.
  format: text
  # Empty: standard error, or with --daemon, log_file in the data directory.
  file: ""
  # A file like conf/logging.yaml, which replaces the three settings above.
  config_file: ""
  # Logs the queries whose first response takes at least this long. Later batches do not count. 0: disabled.
  slow_query_ms: 0
  # Whether logged queries include their data (docs/monitoring.md#slow-query-log).
  slow_query_data: false
  # The file of the audit log (docs/audit-log.md). Empty: disabled.
  audit_file: ""
