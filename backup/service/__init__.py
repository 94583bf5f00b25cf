"""The backup service of a running server: vaults, jobs, schedules, issues and their system tables.

    service, backup_wiring       the service and its assembly
    archiver                     log archiving to every vault
    job_queue, schedules         running jobs, and creating them when due
    vault_work                   verify, drill, expire and copy tasks
    children                     child processes
    records                      system documents in the replicated log
    backup_tables, rows          the system tables and their validation
    alarms, metrics, summary     monitoring
    checkpoints/, images/        local checkpoints and base backups
    restores/, undo/, moments/   restores, undo and time-travel queries

Heavy work runs in child processes, whose code is in `backup/`. Each step is committed to the log before it is reported.
"""
