"""Backups, restores, undos and erasures of tables whose rows live in the replicated cluster.

The replica is the source's history. It is trusted only where it was proved complete, and while this server is the
source's proxy, every repair is written to the source.
"""
