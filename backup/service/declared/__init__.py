"""The vaults and schedules that a settings file declares, in `backup.vaults` and `backup.schedules`.

    entries            validates the entries, and compares them with the rows
    service            creates the missing rows, adopts declared keys, and reports differences
    bootstrap_access   completes the `bootstrap` section from the entries
    bootstrap_check    reports if that section would not recover the cluster
    vault_jobs         the workers that read the locations

Invariant: the file never changes or deletes a row, because one member's outdated file must not shorten the retention.
"""
