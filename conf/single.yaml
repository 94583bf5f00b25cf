# One server that keeps its data on this machine. Start it with
#
#     rewinddb serve --config conf/single.yaml
#
# Every setting is here with its default: an empty file gives the same server. Flags of `rewinddb serve`
# override the file. Sizes are in bytes, times in milliseconds; 1_000 is the same as 1000. A wrong key, type
# or value is refused at the start; `rewinddb serve --config FILE --check-config` only looks.

server:
  # The server's name in system tables. Empty: the machine's name.
  name: ""
  # Where everything is kept. Made if it does not exist; a second server on the same folder is refused.
  data_dir: rewinddb_data
  # Refuse to start where there is no data folder yet: once a server has data, an empty folder means that its disk is not
  # mounted.
  expect_data: false
  # On SIGTERM: how long running queries may take to finish before they are ended.
  shutdown_timeout_ms: 10_000
  # Processes beside the server that answer reads of drivers, at the same port (docs/operations.md#more-cores). `auto`: one for
  # each further core that there is memory for, once reads have kept the server busy for some seconds.
  readers: auto

# What drivers connect to. Port 0 takes any free port.
driver:
  # 127.0.0.1 serves this machine only, 0.0.0.0 every network (set a password for `admin` first).
  address: 127.0.0.1
  port: 28015
  # TLS is on as soon as a certificate and its key are given (PEM files). With ca_file, drivers have to show
  # a certificate that this CA signed.
  tls:
    certificate_file: ""
    key_file: ""
    ca_file: ""
  # A RethinkDB cluster behind this port (docs/in-front-of-rethinkdb.md): clients are passed on to one of its servers. This server
  # answers only queries on its own system tables, such as `backups`, and those of the past.
  upstream:
    # host or host:port of as many of its servers as you like, separated by commas. Empty: this server answers everything.
    servers: ""
    # Certificates to trust, where the cluster's driver ports speak TLS.
    ca_file: ""

# What other servers connect to.
cluster:
  # false: there is no such port, so this server stays alone.
  enabled: true
  address: 127.0.0.1
  port: 29015
  # Where the other servers find this one: host or host:port. Empty: `address`, or the machine's name if that is
  # every network.
  advertise: ""
  # Further addresses of this server, host or host:port, that `server_status` lists for clients.
  aliases: []
  # The token that `rewinddb member invite` printed: an empty data folder becomes that of a new member. A folder that
  # belongs to the cluster already is left as it is, so the token may stay here.
  join: ""
  # Servers that find each other (docs/cluster.md): the names of all, host or host:port, and a file whose first line is a
  # secret that all know. Both are the same on all servers. With the file alone, a server lets others in that know it.
  peers: []
  secret_file: ""
  # Makes the data folder that of a new cluster with this server alone: for a copy of another server's folder, and for
  # the last member of a cluster that lost its majority for good. It is done once for each folder, so it may stay here.
  # With `peers`, it may be set on all servers: it acts only if the majority is lost (docs/disaster-recovery.md).
  as_new_cluster: false
  # How long a server with both settings waits for silent peers before it regards them as lost.
  recovery_wait_ms: 20_000
  # A follower that hears nothing of the leader for one to two times this long has another one elected. Links
  # between servers should be ten times as fast, pauses of the processes shorter.
  election_timeout_ms: 600
  tls:
    certificate_file: ""
    key_file: ""
    ca_file: ""

# The web port.
http:
  enabled: true
  address: 127.0.0.1
  port: 8080
  # Host names of a reverse proxy before the console, such as db.example.org (docs/reverse-proxy.md).
  hosts: []
  # What the proxy has before all paths of the console, such as /db.
  path: ""
  # What this server is for, such as production or staging. The console shows it on every page, in a colour of its own.
  environment: ""
  tls:
    certificate_file: ""
    key_file: ""
    ca_file: ""

storage:
  # Memory for cached rows, at most. 8 MiB to 64 TiB, or auto: half of what is available when the server starts, less
  # 1 GiB for the server and its queries, and at least 100 MiB. Where several servers share a machine, set it.
  cache_bytes: auto
  # How rows are packed in the storage engine's files: lz4 or zstd. With zstd the files are a quarter smaller; loads
  # cost a twentieth more, and rows that are not in the cache twice as much to scan. For files written from now on.
  compression: lz4
  # How often applied rows go from memory to the storage engine's files. It bounds the log to replay after a
  # crash; nothing is lost in between, the log has it.
  flush_interval_ms: 60_000

log:
  # Size of one file of the log.
  segment_bytes: 67_108_864
  # Log that is kept although the stored rows already cover it. 0: none.
  retain_bytes: 268_435_456
  # Log that the leader keeps for members that lag behind. A member that lags more gets a snapshot of all rows.
  catch_up_bytes: 1_073_741_824
  # Writes that wait to be on disk, at most. Beyond it a write is refused and may be tried again.
  uncommitted_bytes: 268_435_456

# Moments that the server keeps by itself, to go back in time without a vault (docs/time-travel.md#without-a-vault). They share
# files with the rows, and take space for what has changed since.
checkpoints:
  # How much of the disk they may take, in per cent, with the log behind them. Less, where others need it. 0: none are kept.
  disk_percent: 20
  # How far back they lead at most. What was deleted is in them for so long.
  keep_ms: 604_800_000

writes:
  # Of tables that do not say when they are made: hard = a write is on disk before it is acknowledged, soft = soon after.
  durability: hard
  # false: write hooks do not run.
  hooks: true

limits:
  # The longest query that a driver may send.
  query_bytes: 134_217_727
  # The longest array, unless a query says array_limit.
  array_limit: 100_000
  # Memory that the server may take, cache and all. Beyond it the query that took most of it is ended with an error.
  # 64 MiB to 64 TiB, or auto: seven eighths of what the machine, the container or `ulimit` allows at the start.
  memory_bytes: auto
  # Drivers connected at the same time.
  connections: 10_000
  # Queries running at the same time on one connection.
  queries_in_flight: 1024
  # How long a new connection may take to log in.
  handshake_timeout_ms: 10_000

# The password that the user `admin` gets at a start, unless there is one already. Empty: none, as in RethinkDB. The
# file holds the password on its first line, and is the better place for it. In containers the variables
# REWINDDB_PASSWORD and REWINDDB_PASSWORD_FILE take the place of both.
admin:
  initial_password: ""
  initial_password_file: ""
  # Refuse to start if other machines could log in and `admin` has no password. REWINDDB_REQUIRE_PASSWORD sets it, too.
  require_password: false
  # For a password that was lost: its first line becomes admin's password at each start, whatever there is.
  reset_password_file: ""

# Terms that reach out of the database.
reql:
  # r.http: queries may make the server fetch URLs, with private_addresses also from loopback and private nets.
  http_enabled: false
  http_private_addresses: false
  # The longest response that r.http takes, unpacked.
  http_max_bytes: 67_108_864
  # r.js: queries may run JavaScript, in processes of their own that reach neither files nor the network.
  js_enabled: true

# What concerns all vaults; vaults and schedules themselves are rows of system tables (docs/backup.md).
backup:
  # false: this server takes neither vaults nor schedules.
  enabled: true
  # Log that is kept at most for vaults that are required but do not take it, and never more than half of what the
  # disk has free without the log. Beyond it the log is released, and the vault needs a new image.
  max_log_bytes: 8_589_934_592
  # How fast a base image may be read. 0: as fast as it goes.
  max_bytes_per_second: 0
  # A vault that does nothing for so long counts as hanging.
  stall_timeout_ms: 600_000
  # Alarms in current_issues: changes that a vault lacks for longer, a newest backup that is older. 0: no such alarm.
  alarm_gap_ms: 60_000
  alarm_age_ms: 172_800_000

# The vault to restore from when no server has data (docs/disaster-recovery.md). A server with an empty data directory
# restores the newest state in it, or stays unready and logs why. If the vault is empty, the cluster starts empty.
bootstrap:
  # Its URL. Empty: a server without data starts an empty database.
  vault: ""
  # The beginning of a cluster's ID, if the vault holds several and does not show which one is current.
  cluster: ""
  # As the fields of a vault with these names (docs/backup.md#vaults).
  key_file: ""
  passphrase_file: ""
  options_file: ""

# When the targets of alerts are notified (docs/operations.md#alerts).
alerts:
  # An issue has to last this long. A new leader needs some seconds to learn the state of the cluster.
  begin_after_ms: 30_000
  # An issue has to be absent this long. The time doubles, up to an hour, each time that it returns within an hour.
  end_after_ms: 60_000

# Writable copies of the whole database beside this server (docs/branches.md).
branches:
  # How many there may be. 0: none.
  limit: 50
  # Each has a port of its own: the first free one from here on, at the address of `driver`.
  first_port: 28100
  # Disk space for all of them, beside what they share with this server. Beyond it they cannot be written to. 1 MiB to
  # 64 TiB, or auto: a quarter of the disk.
  max_bytes: auto
  # When one is dropped that does not say otherwise. 0: never.
  keep_ms: 604_800_000
  # The process of a branch ends when no driver was connected for so long. The next connection starts it again.
  idle_ms: 600_000
  # The cache of each process.
  cache_bytes: 67_108_864

# Another server whose tables are here as a live copy that can only be read (docs/from-rethinkdb.md). It is followed
# once this server has started with it here, until `rewinddb replicate --stop`. What is changed here counts from the next
# start. There can be one:
#
#   - url: rethinkdb://admin@db1:28015,db2:28015
#     password_file: /etc/rewinddb/source-password   # its first line; the user needs to read the tables to be followed
#     tls_ca_file: ""                                # a CA in PEM format: connects with TLS
#     only: shop, users.accounts                     # databases and tables. Empty: all
#     max_bytes_per_second: 0                        # of rows, while tables are copied or compared. 0: no limit
#     full_speed: false                              # true: do so even if the source's other clients have to wait
sources: []

logging:
  # debug, info, warning or error.
  level: info
  # text for people, json (one object on a line) for machines.
  format: text
  # Empty: standard error.
  file: ""
  # A file in the form of conf/logging.yaml, in place of the three settings above.
  config_file: ""
  # Queries that take so long are logged when they end. 0: none.
  slow_query_ms: 0
  # Whether queries are logged with the data in them. Else they are shown as `r.table("users").get(...)`, as those
  # always are that may hold a secret.
  slow_query_data: false
  # A file that gets a line for every change of users, rights, tables, settings and the like: who did it, from where.
  # Empty: none.
  audit_file: ""
