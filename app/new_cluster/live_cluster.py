"""Keeps a server that has seen a cluster alive from taking its place unasked.

A staging server with production's file is refused while production writes. If it simply kept trying, the next outage
would make it the successor. So each failed attempt passes on what it has seen, until the server is restarted.
"""

from enum import IntEnum

from rewinddb.model.errors import RewindError


class Sighting(IntEnum):
    """What the attempts have seen of the vault's cluster. The values are the exit codes of a failed attempt."""

    NONE = 1
    WRITES = 3  # which may have been its last, or this server is evidently its replacement
    ALIVE = 4

    def describe_wait(self, delay_s: float, alternative: str) -> str:
        if self is Sighting.ALIVE:
            return (
                "Not ready: this server has seen the cluster of bootstrap.vault running, and does not take its place "
                "unasked. To replace that cluster, run `rewinddb demote` on it, or restart this server once it is gone "
                "for good. If this server is a copy, such as for staging, stop it and give it a vault of its own"
            )
        return (
            f"Not ready: the restore from bootstrap.vault failed, and is tried again in {delay_s:.0f} s. "
            f"{alternative}, remove the setting"
        )


class ClusterAlive(RewindError):
    """An attempt has seen the vault's cluster write."""

    def __init__(self, cluster_id: str, url: str, sighting: Sighting) -> None:
        super().__init__(
            f"The cluster {cluster_id} is still writing into {url}.",
            "Run `rewinddb demote` on it, or use another vault. To copy a running cluster, use "
            "`rewinddb restore --data-dir`.",
        )
        self.sighting = sighting
