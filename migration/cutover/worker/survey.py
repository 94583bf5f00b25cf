"""Finds the clients that use the source directly, and its version.

RethinkDB lists a client's address only while one of its queries runs, so `jobs` is sampled repeatedly. Idle connections
can only be counted.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Collection
from typing import Any, Final

from rethinkdb.errors import ReqlError

from rewinddb.dump.driver_client import RAW_FORMATS, ConnectionParams, DriverSession, r, server_version
from rewinddb.dump.server_versions import has_write_hooks
from rewinddb.model.selection import SYSTEM_DATABASE

SAMPLE_INTERVAL_S: Final = 0.03

Row = dict[str, Any]


def survey(target: ConnectionParams, own_ports: Callable[[], Collection[int]], look_s: float) -> Row:
    """version, can_fence (whether it has write hooks), clients (address, user, seen: of the queries that others ran in
    `look_s` seconds) and connections (of others; null if unknown).

    own_ports: of this machine, from which this server's own connections come.
    """
    session = DriverSession(target, dict(RAW_FORMATS))
    try:
        text, version = server_version(session)
        clients, connections = _clients(session, own_ports, look_s)
        return {"version": text, "can_fence": has_write_hooks(version), "clients": clients, "connections": connections}
    finally:
        session.close()


def _clients(
    session: DriverSession, own_ports: Callable[[], Collection[int]], look_s: float
) -> tuple[list[Row], int | None]:
    here = session.connection.client_address()
    jobs = r.db(SYSTEM_DATABASE).table("jobs").filter({"type": "query"})["info"]
    own_job = jobs.filter({"client_port": session.connection.client_port()})["client_address"].nth(0).default(here)
    own_address = session.run("", own_job)  # as the source sees it
    seen: dict[tuple[str, str], int] = {}
    until_s = time.monotonic() + look_s
    while time.monotonic() < until_s:
        ours = own_ports()
        for info in session.run("", jobs.pluck("client_address", "client_port", "user")):
            if info["client_address"] == own_address and info["client_port"] in ours:
                continue
            client = info["client_address"], info.get("user", "")
            seen[client] = seen.get(client, 0) + 1
        time.sleep(SAMPLE_INTERVAL_S)
    clients = [{"address": address, "user": user, "seen": times} for (address, user), times in sorted(seen.items())]
    return clients, _connections(session, len(own_ports()))


def _connections(session: DriverSession, own: int) -> int | None:
    stats = r.db(SYSTEM_DATABASE).table("stats").filter(lambda row: row["id"][0] == "server")
    try:
        return max(int(stats["query_engine"]["client_connections"].sum().run(session.connection)) - own, 0)
    except ReqlError:
        return None
