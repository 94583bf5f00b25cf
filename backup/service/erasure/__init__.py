"""Erasure: deletes rows together with their past. `model/erasure` has the list, `recovery/erased_rows` applies it.

request         the table `erasures`
runner          a job: erase, check, report and purge
related_tables  which tables of the past and present hold versions of the rows
eraser          the log entry that deletes the rows and extends the list
job_rows        removes keys and values from the rows of other jobs
delivery        keeps the list in every vault
member          what each server does about new erasures and purges, and reports to the leader
remains         where the bytes remain
local_purge     removes the bytes from a data directory
vault_jobs      the workers for vaults
"""
