"""A concurrent test of three servers under faults, in the manner of Jepsen.

    clients         on every member, plain and TLS; each checks its own answers
    logins          clients that change users, and then try the old and the new credentials
    administrator   replaces tables and indexes, and starts and cancels backups, restores and undos
    past            clients that resume changefeeds, undo the work of a user, and erase rows
    faults          resets, partitions, pauses, CPU quotas, kills, restarts, snapshots, new members, vault outages and
                    a trimmed log
    clean_stop      stops all servers under load at the end, and compares a restore with the acknowledged writes
    runner          starts all of these, and checks the cluster once it is at rest
    degradation     a run of its own: slow and hanging disks and links, and what is reported of them
    history         what has run, what is still waiting, and the violations
    servers, schema the cluster, and its tables

A seed fixes the order of the faults and each thread's choices, but not their interleaving. Odd seeds start with an aged
cluster (`integration/kit/aging.py`).

Any request may fail as unavailable at any time, and nothing has to be fast, so a busy machine fails no run. The only
limit is `History.patience_s`: within it, a healthy cluster must answer every request and let every action succeed.
"""
