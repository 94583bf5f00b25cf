"""Lets a cluster that was rebuilt from a vault resume the replication of the cluster that it replaces. Does no I/O.

A rebuilt cluster may be a mere copy, so it does not connect to the source by itself, and its replicas become ordinary
tables. `ending_effects` records which tables and users were replicated. When an operator promotes a rebuilt proxy,
`resuming_effects` turns them into replicas again.
"""

import shlex
from collections.abc import Iterator

from rewinddb.migration.replication.documents import (
    ENDED_REPLICATION,
    NEVER_IN_SYNC,
    ONLY_KEY,
    REPLICATED_TABLES,
    REPLICATED_USERS,
    SOURCES,
    SYNC_STATES,
    EndedReplication,
    ReplicatedUser,
    SourceSettings,
    current_source,
)
from rewinddb.migration.replication.ownership import is_owner
from rewinddb.model.catalog import Catalog
from rewinddb.model.documents import put_effect, replace, to_datum
from rewinddb.model.log.effect import Effect
from rewinddb.model.succession import Handover
from rewinddb.server.jobs.documents import Timestamp


def ending_effects(catalog: Catalog, cluster_id: str, now_ms: int) -> Iterator[Effect]:
    """Yields the effects with which a successor records the replication that it does not continue."""
    ended = resumable_replication(catalog)
    if ended is None and (source := current_source(catalog)) is not None:
        ended = EndedReplication(
            source=replace(source, compare=None, replace=False),
            tables=dict(REPLICATED_TABLES.all(catalog)),
            users=sorted(REPLICATED_USERS.all(catalog)),
        )
    if ended is not None:
        yield put_effect(ENDED_REPLICATION.name, ONLY_KEY, to_datum(ended))
        yield Handover(cluster_id=cluster_id, ended_source=ended.source.url, ended_ms=now_ms).put(catalog)


def resumable_replication(catalog: Catalog) -> EndedReplication | None:
    """Returns the predecessor's replication, unless another has taken its place.

    The settings file may have added the same source again, which by itself leaves the former replicas ordinary tables.
    """
    ended, source = ENDED_REPLICATION.get(catalog, ONLY_KEY), current_source(catalog)
    if ended is None or is_owner(catalog):
        return None
    if source is None:
        return ended
    linked = {link.table for link in REPLICATED_TABLES.all(catalog).values()}
    former = {link.table for link in ended.tables.values()} & catalog.tables_by_uuid.keys()
    if source.url != ended.source.url or not former or former & linked:
        return None
    return replace(ended, source=replace(source, databases=ended.source.databases, servers=ended.source.servers))


def resuming_effects(catalog: Catalog, now_ms: int) -> Iterator[Effect]:
    """Yields the effects that make the same tables and users replicas again."""
    if (ended := resumable_replication(catalog)) is None:
        return
    source = replace(ended.source, added=Timestamp.at(now_ms), is_resumed=True)
    yield ENDED_REPLICATION.delete(ONLY_KEY)
    yield SOURCES.put(catalog, source.id, source)
    for key, link in ended.tables.items():
        table = catalog.tables_by_uuid.get(link.table)
        if table is not None and REPLICATED_TABLES.get(catalog, key) is None:
            indexes = {name: link.indexes.get(name, "") for name in table.indexes}  # they may have changed meanwhile
            hook = None if table.write_hook is None else ""
            yield REPLICATED_TABLES.put(catalog, key, replace(link, source=source.id, indexes=indexes, write_hook=hook))
            yield SYNC_STATES.put(catalog, str(table.table_id), NEVER_IN_SYNC)
    for name in ended.users:
        yield REPLICATED_USERS.put(catalog, name, ReplicatedUser(source=source.id))


def replicate_arguments(source: SourceSettings) -> str:
    """Returns the arguments of `rewinddb replicate` that start this replication again."""
    options = (
        *(("-e", name) for name in source.only),
        ("--source-password-file", source.password_file),
        ("--source-tls-ca", source.tls_ca_file),
        ("--max-rate", str(source.max_bytes_per_second or "")),
    )
    words = [word for option in options if option[1] for word in option]
    return shlex.join([source.url, *words, *(["--full-speed"] if source.full_speed else []), "--replace"])
