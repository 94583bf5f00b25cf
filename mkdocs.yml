# The manual as a site. `make site` first copies the pages to build/manual/ in the layout of the repository,
# so that the same relative links work there and on a code host.
site_name: RewindDB
docs_dir: build/manual
site_dir: build/site
use_directory_urls: false
strict: true
theme:
  name: readthedocs
  highlightjs: false # it would be loaded from a CDN
extra_css: [docs/site.css]
hooks: [docs/site_hooks.py]
exclude_docs: docs/site_hooks.py
validation:
  omitted_files: warn
  absolute_links: warn
  unrecognized_links: warn
  anchors: warn
not_in_nav: |
  DESIGN.md
  docs/decisions/0*
nav:
  - Overview: README.md
  - Contents: docs/contents.md
  - Start:
      - Installation: docs/install.md
      - Quick start: docs/quick-start.md
      - Architecture: docs/architecture.md
      - Guarantees: docs/guarantees.md
  - Build applications:
      - The Python client: docs/python-client.md
      - Web applications in Python: docs/web-applications.md
      - JavaScript and TypeScript: docs/javascript.md
      - Query and shell: docs/shell.md
      - Web console: docs/console.md
      - Filters and indexes: docs/filters.md
      - Schemas: docs/schemas.md
      - Unique indexes: docs/unique-indexes.md
      - Row expiry: docs/row-expiry.md
      - Concurrent writes: docs/concurrent-writes.md
      - Repeat a write safely: docs/retries.md
      - Atomic queries: docs/atomic-queries.md
      - Changefeeds: docs/changefeeds.md
      - The change stream: docs/change-stream.md
      - Live queries: docs/live-queries.md
      - Query statistics: docs/query-statistics.md
      - Branches: docs/branches.md
      - Testing your application: docs/testing-applications.md
  - Fix mistakes:
      - Choose a recovery method: docs/choose-a-recovery.md
      - Query history: docs/query-history.md
      - Undo a query: docs/undo.md
      - Time-travel queries: docs/time-travel-queries.md
      - Point-in-time recovery: docs/point-in-time-recovery.md
      - Restore into another server: docs/restore-into.md
  - Protect data:
      - Continuous backup: docs/backup.md
      - Vaults: docs/vaults.md
      - Protection against ransomware: docs/ransomware.md
      - Incremental backups: docs/incremental-backups.md
      - Retention: docs/retention.md
      - Verification: docs/verification.md
      - Damaged storage: docs/storage-damage.md
      - Standby and failover: docs/standby.md
      - Disaster recovery: docs/disaster-recovery.md
      - Repair one customer or one request: docs/customers.md
      - Erase rows from the past: docs/erasure.md
  - Operate:
      - Deployment: docs/deployment.md
      - Running a server: docs/operations.md
      - Replication and failover: docs/cluster.md
      - Sizing: docs/sizing.md
      - Scaling out: docs/scaling-out.md
      - Clocks: docs/clocks.md
      - Monitoring: docs/monitoring.md
      - Upgrading: docs/upgrading.md
      - Troubleshooting: docs/troubleshooting.md
  - Secure:
      - Users and authentication: docs/users.md
      - Security: SECURITY.md
      - Reverse proxy: docs/reverse-proxy.md
      - Audit log: docs/audit-log.md
  - Migrate from RethinkDB:
      - Choose a migration method: docs/migration.md
      - Dump, restore and import: docs/dump-and-restore.md
      - Live replication: docs/live-replication.md
      - Proxy mode: docs/proxy-mode.md
      - Cutover and rollback: docs/cutover.md
      - RethinkDB's command line: docs/rethinkdb-options.md
  - Reference:
      - Glossary: docs/glossary.md
      - Commands: docs/commands.md
      - JSON output: docs/json-output.md
      - Settings: docs/settings.md
      - System tables: docs/system-tables.md
      - Undo rules: docs/undo-rules.md
      - Succession: docs/succession.md
      - Issue types: docs/issues.md
      - Metrics: docs/metrics.md
      - Python API: docs/python-api.md
      - Limits: docs/limits.md
      - ReQL compatibility: docs/compatibility.md
      - Differences from RethinkDB: docs/differences.md
      - Performance: docs/performance.md
      - Backup performance: docs/backup-performance.md
      - Changelog: CHANGELOG.md
  - Internals:
      - Contributing: CONTRIBUTING.md
      - Testing RewindDB: docs/development/testing.md
      - Tests of the guarantees: docs/development/guarantee-tests.md
      - Storage formats: docs/development/formats.md
      - Searches for bugs: docs/development/searches.md
      - Benchmarks: docs/development/benchmarks.md
      - Releases: docs/development/releases.md
      - Design notes and decisions: docs/decisions/README.md
