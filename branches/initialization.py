"""Turns a copy of the server's storage files into a branch's data directory.

The branch gets new IDs and its own log, whose first entry removes members, vaults, schedules, jobs and replication.
"""

from contextlib import closing
from pathlib import Path

from rewinddb.branches.accounts import Inheritance, ServerAccounts, account_effects, with_branch_password
from rewinddb.model.catalog import Catalog
from rewinddb.model.log.effect import Effect
from rewinddb.model.log.effect_types import SystemEffect
from rewinddb.model.users import USERS
from rewinddb.server.cluster.new_log import copy_effects, create_log
from rewinddb.server.host.data_directory import DataDirectory
from rewinddb.storage.catalog_documents import load_catalog
from rewinddb.storage.rocks import RocksReader
from rewinddb.storage.rocks_options import RocksSettings


def initialize_branch(
    path: Path, raft_term: int, accounts: ServerAccounts, start: Inheritance | None, now_ms: int
) -> None:
    """Initializes `path`, which contains only `rows`.

    For `accounts` and `start`, see `account_effects`. Blocks. Raises DiskFull, SyncFailed or Corrupt.
    """
    with closing(DataDirectory(path)) as folder:
        with closing(RocksReader(folder.rows, RocksSettings(cache_bytes=8 << 20))) as reader:
            log_index, catalog = reader.applied_index, Catalog()
            load_catalog(reader, catalog)
        effects = detach_effects(catalog, folder.identity.cluster_id, accounts, start)
        create_log(folder.log, log_index, raft_term, effects, now_ms)


def detach_effects(
    catalog: Catalog, cluster_id: str, accounts: ServerAccounts, start: Inheritance | None
) -> list[Effect]:
    """Returns the effects that detach a branch from its server. They may be repeated without `start`."""
    effects = copy_effects(catalog, cluster_id, keeps_schedules=False)
    inherited = list(account_effects(catalog, accounts, start))
    written = {change.key for change in SystemEffect.among(inherited) if change.collection == USERS.name}
    for name, user in USERS.all(catalog).items():  # those of another branch, or of the `prepare` statements
        if name not in written and (changed := with_branch_password(name, user, accounts.credential)) != user:
            effects.append(USERS.put(catalog, name, changed))
    return [*effects, *inherited]


def has_passwords(catalog: Catalog) -> bool:
    return any(document.has_password for document in USERS.all(catalog).values())
