"""The vaults and schedules that a settings file declares, in `backup.vaults` and `backup.schedules`.

    entries       validates the entries, and compares them with the rows
    service       creates the missing rows, takes the first backups, and reports differences
    vault_jobs    the worker that checks a location before it is added

Invariant: the file never changes or deletes a row, because one member's outdated file must not shorten the retention.
"""
