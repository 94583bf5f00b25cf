"""Turns a copy of the server's storage files into a branch's data directory.

The branch gets new IDs and its own log, whose first entry removes members, vaults, schedules, jobs and replication.
"""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

from rewinddb.model.catalog import Catalog
from rewinddb.model.effect import Effect
from rewinddb.model.scratch_databases import is_scratch
from rewinddb.model.users import USERS, StoredCredential, with_credential
from rewinddb.reql.context.permissions import ADMIN
from rewinddb.server.cluster.new_log import copy_effects, create_log
from rewinddb.server.host.data_directory import DataDirectory
from rewinddb.storage.catalog_documents import load_catalog
from rewinddb.storage.rocks import RocksReader
from rewinddb.storage.rocks_options import RocksSettings


def initialize_branch(path: Path, raft_term: int, credential: StoredCredential | None, now_ms: int) -> list[str]:
    """Initializes `path`, which contains only `rows`, and returns the tables that have a write hook.

    `credential` replaces all passwords, unless it is None. Blocks. Raises DiskFull, SyncFailed or Corrupt.
    """
    folder = DataDirectory(path)
    try:
        reader = RocksReader(folder.rows, RocksSettings(cache_bytes=8 << 20))
        try:
            log_index, catalog = reader.applied_index, Catalog()
            load_catalog(reader, catalog)
        finally:
            reader.close()
        effects = detach_effects(catalog, folder.identity.cluster_id, credential)
        create_log(folder.log, log_index, raft_term, effects, now_ms)
    finally:
        folder.close()
    return sorted(
        f"{database.name}.{table.name}"
        for database in catalog.databases.values()
        for table in database.tables.values()
        if table.write_hook is not None and not is_scratch(database)
    )


def detach_effects(catalog: Catalog, cluster_id: str, credential: StoredCredential | None) -> list[Effect]:
    """Returns the effects that detach a branch from its server. They are idempotent."""
    effects = copy_effects(catalog, cluster_id, keeps_schedules=False)
    if credential is not None:
        effects += _password_effects(catalog, credential)
    return effects


def _password_effects(catalog: Catalog, credential: StoredCredential) -> Iterator[Effect]:
    for user, document in USERS.all(catalog).items():
        if document.has_password or user == ADMIN:
            yield USERS.put(catalog, user, with_credential(document, credential))


def has_passwords(catalog: Catalog) -> bool:
    """Whether any user has a password."""
    return any(document.has_password for document in USERS.all(catalog).values())
