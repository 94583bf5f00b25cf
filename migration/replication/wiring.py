"""Plugs following into a server."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence

from rewinddb.backup.service.service import BackupService
from rewinddb.conf.settings import Source
from rewinddb.migration.replication.configured_sources import configured_sources
from rewinddb.migration.replication.local_copy import Scan
from rewinddb.migration.replication.replicator import ReplicaData
from rewinddb.migration.replication.service import ReplicationService
from rewinddb.migration.replication.sources_table import Row, sources_table
from rewinddb.proxy.fibers import FiberPool
from rewinddb.server.system_tables import SystemTables


def wire_replication(
    sources: Iterable[Source],
    data: ReplicaData,
    scan: Scan,
    fibers: FiberPool,
    backups: BackupService,
    system: SystemTables,
    server_ids: Callable[[], Sequence[str]],
    replaced: Callable[[], Iterable[Row]],
) -> ReplicationService:
    """The service, with its system table. `tick` is to be called each second. replaced: see `sources_table`."""
    configured = configured_sources(sources)
    service = ReplicationService(data, scan, fibers, backups.launcher, backups.records, server_ids, configured)
    system.add(sources_table(service, replaced))
    return service
