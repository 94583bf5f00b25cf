"""The `rewinddb` command line. It parses arguments and prints results; the work is done by a server or a lower package.

main                                    the entry point and the list of subcommands
serve, rethinkdb_options                starting a server
members, alerts                         cluster status, membership, notification targets
vault, backup, vault_listing            vaults, schedules and backups
restore, restore_into, undo             recovery
history, writes, at                     reading the past
version_listing                         the output of `history`
local_times, time_text                  times as users type them, and as commands print them
usage_hints, table_hints                what errors suggest
branch, branch_run, prepare_file        branches
replicate, cutover                      migration from RethinkDB
dump                                    RethinkDB's dump, restore, export, import and index-rebuild
options, vault_arguments, click_classes shared options and the layout of help pages
output, admin_client, row_commands      printing, exit codes, and access to system tables
demo, local_cluster, compatibility      the programs behind `make demo`, `make cluster` and `make docs`
"""
