"""A warm standby: a restore from `bootstrap.vault` that keeps replaying the archived log until it is promoted.

    startup, ports    the server process: supervises the job, answers probes, and then starts as an ordinary server
    role              which data directories may start as a standby
    job               its child process: polls the vault, publishes the status, and answers requests to promote
    promotion         the steps of a promotion; `successor_claim` has those that concern the vault's claims
    follower          decides what to replay, and when to restore again
    vault_watch       what the vault holds, and whether it is still being written
    replayed_rows     the rows and indexes on disk
    files, control    what these processes and `rewinddb standby` share, and that command's side

Invariant: only a promotion writes to the vault, and the data directory has no log until that is complete.
"""
