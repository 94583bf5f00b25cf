"""Starts a new cluster from existing data: a restore, or a member that leaves its cluster.

    separation                 `--as-new-cluster`: keeps a directory's data under new IDs, without other members
    bootstrap, bootstrap_job   `bootstrap.vault`: restores instead of starting empty
    live_cluster               what a waiting server remembers of the cluster that it would replace

`backup.vaults.planning.successors` says where in a vault the new cluster keeps its backups.

Invariant: the new cluster can never be mistaken for the old one.
"""
