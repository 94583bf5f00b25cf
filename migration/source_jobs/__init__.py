"""Makes backups, restores, undos and erasures work for tables that this server replicates from another cluster.

That cluster is the *source*, and the local copy of one of its tables is a *replica*. The replica's log serves as the
history of the source, but only for the times at which it was proved complete (`replication/table_proofs`).

If this server is also the source's *proxy*, applications read and write the source through it. Repairing a replica
would then change nothing for them. So a job reads the past here, writes to the source, and waits until those writes
have replicated back.
"""
