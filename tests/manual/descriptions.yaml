# The descriptions in the generated reference pages, for things that have none in the source.
# reference.py takes the names from the code, and fails if one is missing here or left over.

system_tables:
  _debug_scratch: Scratch space for tests, as in RethinkDB
  activity: "[Write activity](#activity) over time. Read with `get`"
  alert_targets: "[Alert targets](monitoring.md#alerts)"
  backup_log: The newest 2,000 events of backups, restores and destructive queries
  backup_schedules: "[Schedules](backup.md#schedules)"
  backup_tasks: "[Maintenance jobs](#backup_tasks)"
  backups: "[Backup jobs](backup.md#from-a-driver)"
  branch_diffs: "[What a branch changed](#branch_diffs). Read with `get`"
  branches: "The [branches](branches.md#from-a-driver) of all members"
  cluster_config: Cluster options, as in RethinkDB
  connections: "The [client connections](users.md#connections) of all members. Users see their own"
  current_issues: "[Issues](issues.md) that need attention"
  cut_overs: "[Cutover and rollback jobs](cutover.md#from-a-driver)"
  db_config: Databases
  differences: "[Differences](time-travel-queries.md#compare-two-points-in-time) between two times. Read with `get`"
  history: "[Versions of a document](time-travel-queries.md#document-history). Read with `get`"
  invitations: "[Join tokens](cluster.md#manage-members)"
  erasure_list: "The [erasure list](erasure.md#the-erasure-list), with hashes in place of keys"
  erasures: "[Erasure jobs](erasure.md#from-a-driver)"
  jobs: Running queries and index builds. Users see their own
  logs: Recent lines of the server log
  members: "[Cluster members](cluster.md#manage-members)"
  permissions: Grants
  processes: "Each server's main process and [readers](sizing.md#readers). `resources` counts the feed subscriptions, snapshots and table reservations that their queries hold"
  query_stats: "[Statistics](query-statistics.md) for each shape of query. Users see their own"
  recovery_targets: "[Resolves a recovery target](time-travel-queries.md#pin-a-point-in-time) to a log index. Read with `get`"
  replica_states: "[Whether replicas are proved complete](#replica_states) at a recovery target. Read with `get`"
  restorable: "The [earliest restorable time](point-in-time-recovery.md#without-a-vault), and [replication gaps](live-replication.md#proofs-and-gaps)"
  restores: "[Restore jobs](point-in-time-recovery.md#from-a-driver)"
  storage_checks: "`get(\"now\")` [checks the storage of all members](storage-damage.md#check-the-storage), and returns the result"
  rewinddb_issues: "RewindDB's `current_issues`, also [through a proxy](proxy-mode.md#queries-that-rewinddb-answers-itself)"
  role_changes: "[Demotions and promotions](succession.md#from-a-driver) of this cluster"
  schema_violations: "The [rows that do not match a schema](schemas.md#add-a-schema-to-existing-rows). Read with `get`"
  server_config: Server names and tags
  server_status: Addresses and process details of each server
  sources: "[Live replication](live-replication.md) and its status"
  stats: "Query rates, table sizes and [stalls](monitoring.md#stalls)"
  succession: "Whether this cluster is [current](succession.md#from-a-driver), and which one it succeeded"
  table_config: Table definitions
  table_status: Table availability
  undo_conflicts: "The complete [conflict list](undo.md#from-a-driver) of an undo. Read with `get`"
  undos: "[Undo jobs](undo.md#from-a-driver)"
  user_credentials: Password keys, for dumping and restoring users
  users: "[Users](users.md)"
  vault_contents: The inventory of a vault. Read with `get`
  vaults: "[Vaults](#vaults)"
  views: Open read snapshots. Insert a row to create one, pass its ID in the run option `view`, and delete it afterwards
  writes: "The [query history](query-history.md#from-a-driver). Read with `get`"

issues:
  alerts_undelivered: "An [alert target](monitoring.md#delivery) has accepted nothing for five minutes"
  backup_failed: The last backup failed
  backup_gap: The archive lag of a vault exceeds `backup.alarm_gap_ms`. The vault may be paused
  backup_log_grows: "The log [retained for a vault](vaults.md#when-a-vault-is-unavailable) has reached a quarter of its limit"
  backup_log_limit: The retained log exceeded its limit and was released. Repair the vault
  backup_lost: A vault cannot restore its latest state, or a backup that its policy or a hold covers. A warning for an earlier gap in the log
  backup_too_old: The newest backup of the whole server is older than `backup.alarm_age_ms`. A warning while a vault has none yet
  backup_vault_append_only: A vault [refuses deletions](ransomware.md#stores-that-refuse-deletions), and so keeps growing
  backup_vault_unconfirmed: After a recovery, a vault [may be an empty mount point](vaults.md#when-a-vault-is-unavailable)
  backup_vault_broken: The archived log has a gap. The server takes a base backup
  backup_vault_exposed: Other accounts can read a vault. The description has the command that fixes it
  backup_vault_temporary: "A vault is on [storage that does not last](vaults.md). Add one on a disk or on remote storage, and remove this one"
  backup_vault_not_shared: A member could not write to the vault if it became leader
  backup_vault_of_other_cluster: "This cluster has no vault, and another cluster's vault was refused within the last hour.
    [Your data may be there](disaster-recovery.md#rebuild-from-the-vault)"
  backup_not_set_up: A vault or schedule [in the settings file](backup.md#in-the-settings-file) could not be added. The leader keeps trying
  backup_settings_differ: A vault or schedule differs from a server's settings file. Correct the file, or run the command that the issue names. Critical if that leaves a vault unencrypted
  bootstrap_vault_unused: "`bootstrap.vault` is not one of the cluster's vaults. [Your data may be there](disaster-recovery.md#rebuild-from-the-vault). Critical if the `bootstrap` settings would not recover the cluster's backups"
  backup_vault_secret: A vault's `options` or `url` contain a secret. Replace the credential and move it to `options_file`
  backup_vault_unavailable: "The log cannot be archived to a vault. See [Troubleshooting](troubleshooting.md#vaults-and-backups)"
  backup_verify_failed: The last [verification](verification.md) failed
  backup_drill_failed: The last [restore drill](verification.md) failed
  backup_retention_failed: The last run of a vault's [retention policy](retention.md#safeguards) failed. Remove the cause, and run `rewinddb expire`
  backup_schedule_stopped: An enabled schedule has no next run, as when the leader does not know its time zone. Upgrade the Python package `tzdata`, or change the schedule
  backup_task_failed: The last scheduled `sync`, `consolidate` or `synthesise` of a vault failed
  branch_failed: A branch's process does not start. See `branches/NAME/server.log` in the data directory
  branch_is_a_copy: A branch shares less than half of its files, and has at least 64 MB of its own
  branch_port_taken: Another program uses a branch's port
  branches_full: Branches have reached `branches.max_bytes` and refuse writes
  erasure_not_in_vault: "A vault has not received the [erasure list](erasure.md#the-erasure-list). Make it available again"
  erasure_not_in_predecessor: "Erasures do not apply to the [backups from before a recovery](succession.md#erasures) until `rewinddb promote`"
  certificate_expires: A certificate expires within two weeks. Critical once it has expired
  certificate_unusable: A reloaded certificate is unusable, so the previous one remains in use
  clock_leap: "The system clock jumped away from [log time](clocks.md)"
  cluster_not_promoted: "The cluster comes from a [recovery](disaster-recovery.md). If that was intended, run `rewinddb promote`"
  cluster_has_rival: "Another cluster [competes for this one's vault](succession.md#rivals). It is critical if both clusters are writing, if a surviving member lacks archived writes, or if the vault's URL does not lead to this cluster"
  cluster_role_unknown: "A vault has not answered since the server started, so the cluster [may have been replaced](succession.md#the-replaced-cluster). Repair or remove the vault"
  replication_ended: "This cluster does not [continue its predecessor's live replication](succession.md#live-replication). Run `rewinddb replicate`"
  cluster_not_current: "This cluster is read-only, because it was [demoted or replaced](succession.md#the-replaced-cluster)"
  cluster_unavailable: "There is no leader, so writes fail. See [Failover](cluster.md#failover)"
  constraint_lost: "A table has [lost a unique index, its row expiry or its schema](unique-indexes.md#lost-constraints-and-duplicates)"
  disk_full: "Writes are refused until [space is freed](troubleshooting.md#the-disk-is-full)"
  disk_low: "A server's disk is so full that its [history will be deleted](sizing.md#when-the-disk-fills)"
  disk_nearly_full: A server's disk is nearly full
  expiry_paused: "[Row expiry](row-expiry.md#pausing) is paused for some tables, as after a restore"
  feature_not_loaded: A server cannot load the code for alerts or a migration, as after a package upgrade. Restart it
  frequent_elections: "The cluster has [lost its leader](troubleshooting.md#a-member-is-slow-or-stalled) five times in five minutes"
  log_write_error: "A server cannot write its [server log](monitoring.md#when-the-log-stalls), or drops lines because nothing reads it"
  member_not_in_peers: "A member is [missing from `--peers`](deployment.md#from-five-servers-to-three)"
  member_stalled: "A member's disk, storage engine, CPU or link [holds up its log](troubleshooting.md#a-member-is-slow-or-stalled), or the leader lacks a quorum"
  rows_never_expire: "Some rows have another type than a time in their table's [expiry index](row-expiry.md)"
  storage_damaged: "A server's [rows are damaged](storage-damage.md), or differ from those of other members"
  past_short: "The [recovery window](point-in-time-recovery.md#without-a-vault) is short, for everything or for one table"
  peer_in_other_cluster: "A [peer](cluster.md#servers-that-find-each-other) belongs to another cluster"
  source_behind: "[Reverse replication](cutover.md#reverse-replication) is blocked, so a rollback would lose changes"
  source_table: "A table has a [replication error](live-replication.md#replication-status)"
  source_tables: More tables have replication errors than are listed individually
  source_unavailable: Live replication from the source is failing
  source_unfenced: Tables at the source briefly accepted direct writes after a cutover. Those writes are not in RewindDB
  source_users: The source's users and permissions are not being replicated
  table_availability: A member that holds the table is unreachable. Critical if there is no leader
  schema_violated: "An earlier release wrote rows that do not match their table's [schema](schemas.md)"
  unused_rethinkdb_data: "A server has no tables, and [does not use a RethinkDB data directory](rethinkdb-options.md#the-data-directory) next to its own"
  unique_violated: "An earlier release let [duplicates into a unique index](unique-indexes.md#lost-constraints-and-duplicates)"

python client:
  Client(url=None, **options), AsyncClient(...): "Context managers with `close()` and `db`. The options are `user`, `password`, `db`, `deadline`,
    and either `ca_file` or an `ssl.SSLContext` as `tls`. They override the URL"
  query.run(client, **options): "Takes `deadline` in seconds, and all of the server's run options but `noreply`"
  client.stream(query, **options): "Returns a `Stream` or `AsyncStream` of rows. `close()`, or leaving its `with` block or its loop, stops the query.
    `Stream.next(timeout)` raises `TimeoutError` and leaves it usable"
  client.watch(query, after=None, **options): "Returns a `Feed` or `AsyncFeed`: a stream with a `position`. Each `Change` is a dict with `old_val`, `new_val` and
    `position`. It also takes `include_initial`, `squash` and `live`. An `AsyncFeed` starts at `async with`, or at the first read"
  table(name, row_type, db=None): A table whose rows have that type
  tags(**values): "A context manager that adds [tags](query-history.md#tags) to the queries of this thread or task"

driver faults:
  Twisted: "**It ignores `ssl=` and sends plain text.** A lost connection leaves its queries waiting"
  Forks and threads: "Those that share a connection can receive each other's rows"
  A frozen server: "Queries, and asyncio's `connect`, wait forever"
  asyncio: A cancelled query or feed keeps running on the server
  gevent, trio: gevent fails with TLS, and trio when it closes a connection
  Values: "Integers beyond 2⁵³ are rounded silently. Models, UUIDs, decimals and most enums raise `TypeError`"
  Errors: "Their texts include the query's values, even passwords"
  "`url=`": Its password is not percent-decoded
  "`rethinkdb-dump` and its other tools": "They fail on Python 3.14 and later; use [RewindDB's](dump-and-restore.md)"

python:
  db.backup: "Backs up the database. `fields`: [those of `backups`](backup.md#from-a-driver)"
  db.backups: Lists the successful backups that contain the database, newest first
  db.restore: "Restores the database to its newest backup, or to the target `to`.
    `fields`: [those of `restores`](point-in-time-recovery.md#from-a-driver)"
  r.backup: Backs up everything
  r.backups: Lists the successful backups of the whole server, newest first
  r.branch_create: "Creates a branch, and runs the queries in `prepare` before clients can connect.
    `fields`: [those of `branches`](branches.md#from-a-driver)"
  r.branch_diff: "Returns [what a branch changed](branches.md#review-a-migration), or how the branch `other` differs from it"
  r.branch_drop: Drops a branch and returns its last row
  r.branch_reset: Recreates a branch with the same port and passwords
  r.branches: Lists the branches of the connected server
  r.restore: Restores everything to the target `to`
  r.undo: "Reverts queries by ID, or by user, address and time. `fields`: [those of `undos`](undo.md#from-a-driver)"
  table.backup: Backs up the table
  table.backups: Lists the successful backups that contain the table, newest first
  table.restore: Restores an existing table. Restore a dropped table through its database
