"""Finds the clients that use the source directly, and its version.

RethinkDB lists a client's address only while one of its queries runs, so `jobs` is sampled repeatedly. Idle connections
can only be counted.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Collection
from typing import Final

from rethinkdb.errors import ReqlError

from rewinddb.dump.driver_client import RAW_FORMATS, ConnectionParams, DriverSession, r, server_version
from rewinddb.dump.server_versions import has_write_hooks
from rewinddb.migration.cutover.worker.messages import DirectClient, SurveyResult
from rewinddb.model.selection import SYSTEM_DATABASE

SAMPLE_INTERVAL_S: Final = 0.03


def survey(target: ConnectionParams, own_ports: Callable[[], Collection[int]], duration_s: float) -> SurveyResult:
    """`own_ports` returns the local ports of this server's own connections to the source."""
    session = DriverSession(target, dict(RAW_FORMATS))
    try:
        text, version = server_version(session)
        clients = _clients(session, own_ports, duration_s)
        return SurveyResult(text, has_write_hooks(version), clients, _connections(session, len(own_ports())))
    finally:
        session.close()


def _clients(session: DriverSession, own_ports: Callable[[], Collection[int]], duration_s: float) -> list[DirectClient]:
    jobs = r.db(SYSTEM_DATABASE).table("jobs").filter({"type": "query"})["info"]
    own_job = jobs.filter({"client_port": session.connection.client_port()})["client_address"].nth(0)
    own_address = session.run("", own_job.default(session.connection.client_address()))  # as the source sees it
    clients = set()
    until_s = time.monotonic() + duration_s
    while time.monotonic() < until_s:
        ports = own_ports()
        for info in session.run("", jobs.pluck("client_address", "client_port", "user")):
            if info["client_address"] != own_address or info["client_port"] not in ports:
                clients.add(DirectClient(info["client_address"], info.get("user", "")))
        time.sleep(SAMPLE_INTERVAL_S)
    return sorted(clients)


def _connections(session: DriverSession, own: int) -> int | None:
    stats = r.db(SYSTEM_DATABASE).table("stats").filter(lambda row: row["id"][0] == "server")
    try:
        return max(int(stats["query_engine"]["client_connections"].sum().run(session.connection)) - own, 0)
    except ReqlError:
        return None
