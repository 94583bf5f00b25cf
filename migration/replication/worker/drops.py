"""Tells a table that the source has dropped from one that is only unavailable. Does no I/O.

Both vanish from the source's list of tables, so replication normally waits for a grace period before it drops the
replica. But RethinkDB lists a table while any server that stores it is connected. If all of them are connected, an
unlisted table is certainly gone, and the drop can be logged at once.
"""

from collections.abc import Collection, Mapping
from typing import Final

from rewinddb.migration.cutover.worker.layouts import Layout
from rewinddb.model.clocks import MonotonicClock

ANNOUNCE_S: Final = 10.0  # a server that has just connected may not have announced its tables
SERIES_S: Final = 2.0  # the tables of a database vanish one by one, and belong in one log entry


class DropDetector:
    """Tracks which servers of the source are connected, and which tables they store.

    `servers` has the IDs of the servers that store each table, as far as they are known.
    """

    def __init__(self, servers: Mapping[str, list[str]], seconds: MonotonicClock) -> None:
        self.servers = dict(servers)
        self._seconds = seconds
        self._ids: dict[str, str] = {}  # by name
        self._connected_s: dict[str, float] = {}  # since when, by ID
        self._listed_s: dict[str, float] = {}

    def update(self, connected: Mapping[str, str], listed: Mapping[str, Layout | None]) -> None:
        """Takes the IDs of the connected servers by name, and the listed tables with their layouts if readable."""
        now_s = self._seconds()
        self._ids |= connected
        self._connected_s = {key: self._connected_s.get(key, now_s) for key in connected.values()}
        for key, layout in listed.items():
            self._listed_s[key] = now_s
            if layout is not None:
                names = {name for shard in layout for name in shard["replicas"]}
                self.servers[key] = sorted(self._ids[name] for name in names) if names <= self._ids.keys() else []

    def dropped(self, unlisted: Collection[str], delivering: Collection[str], is_urgent: bool) -> list[str]:
        """Returns the tables among `unlisted` that were certainly dropped.

        The result is empty while the feed of one is still `delivering`, so that the log gets its last changes.
        """
        now_s = self._seconds()
        gone = [key for key in unlisted if self._would_be_listed(key, now_s)]
        is_recent = any(now_s - self._listed_s[key] < SERIES_S for key in gone if key in self._listed_s)
        return [] if any(key in delivering for key in gone) or (is_recent and not is_urgent) else gone

    def keep_only(self, tables: Collection[str]) -> None:
        self.servers = {key: ids for key, ids in self.servers.items() if key in tables}
        self._listed_s = {key: at_s for key, at_s in self._listed_s.items() if key in tables}

    def _would_be_listed(self, key: str, now_s: float) -> bool:
        before_s = max(now_s - ANNOUNCE_S, self._listed_s.get(key, now_s - ANNOUNCE_S))
        servers = self.servers.get(key, [])
        return bool(servers) and all(self._connected_s.get(one, float("inf")) <= before_s for one in servers)
