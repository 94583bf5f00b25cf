"""The backup service of a running server: vaults, jobs, schedules, issues and their system tables.

    service                         creates the other components and calls them every second
    documents, tables               the system documents, and the system tables through which users write them
    archiver                        log archiving to every vault
    scheduler, cron                 creates jobs when they are due
    last_checks                     what the latest drill and verification say about a vault
    vault_tasks, task_kinds         verify, drill, expire and copy tasks
    vault_inventory                 the latest listing of each vault
    vault_probe                     ends the wait for a vault that hangs
    peers, peer_log, vault_checks   what the members of a cluster exchange about backups
    issues, metrics                 monitoring
    declared/                       the vaults and schedules of the settings file
    checkpoints/, images/           local checkpoints and base backups
    history_reader                  chooses between checkpoints and vaults for a job that reads the past

Heavy work runs in worker processes (`server/jobs`). Each step is committed to the log before it is reported.
"""
