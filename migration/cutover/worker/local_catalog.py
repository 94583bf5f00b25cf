"""The part of the server's catalog that the reverse replication process receives when it starts."""

from __future__ import annotations

import msgspec


class LocalCatalog(msgspec.Struct):
    """What the server's catalog contained when this process started.

    ids: the numbers of its tables and indexes, which are all below next_id. tables: numbers by UUID. databases: names
    by UUID. system: "rethinkdb" and "rethinkdb.TABLE" by UUID, for those that RethinkDB has too.
    """

    next_id: int = 0
    ids: set[int] = set()
    tables: dict[str, int] = {}
    databases: dict[str, str] = {}
    system: dict[str, str] = {}

    def is_dropped(self, number: int) -> bool:
        return number < self.next_id and number not in self.ids
