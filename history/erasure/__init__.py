"""Erasure: deletes rows together with their past. `model/erasure` has the list, `erased_rows` applies it.

request         the table `erasures`
runner          a job: erase, check, report and purge
past_tables     completes the recorded provenance of tables from the history
related_tables  which tables an erasure covers, and which it only names
key_versions    counts the versions of the keys in the history
report          what a job found, as its row shows it
eraser          the log entry that deletes the rows and extends the list
queue_holds     keeps other jobs from running meanwhile
job_rows        removes keys and values from the rows of other jobs
delivery        keeps the list in every vault
member          what each server does about new erasures and purges, and reports to the leader
remains         where the bytes remain
local_purge     removes the bytes from a data directory
vault_jobs      the workers for vaults
"""
