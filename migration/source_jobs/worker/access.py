"""Checks that a job is about to write to the right cluster and table.

The source's URL may lead to another cluster by now, or the proxy may forward to a different one. Clusters are therefore
identified by the IDs of their databases and servers before anything is written.
"""

from contextlib import closing, suppress
from dataclasses import replace

from rewinddb.dump.driver_client import ConnectionParams, DriverSession, PermissionDenied, ServerUnreachable, r
from rewinddb.migration.replication.worker.connect import find_reachable_server
from rewinddb.migration.restore_into.permissions import require_permissions, row_needs
from rewinddb.migration.source_jobs.worker.messages import SourceAccess, SourceTable
from rewinddb.model.errors import ToolFailed
from rewinddb.model.selection import SYSTEM_DATABASE


def open_source(access: SourceAccess) -> ConnectionParams:
    """Returns the connection parameters of a reachable server of the source.

    Raises ToolFailed unless that is both the cluster that was replicated and the one that applications read.
    """
    target = find_reachable_server(access.url, access.password_file, access.tls_ca_file)
    ids = _cluster_ids(target)
    if access.databases and ids.isdisjoint([*access.databases, *access.servers]):
        raise ToolFailed(
            f"Nothing was written: {access.url} has none of the replicated databases.",
            "To write to it all the same, use `rewinddb restore --into URL`.",
        )
    if (target.host, target.port) not in access.upstream and ids.isdisjoint(_upstream_ids(access, target)):
        raise ToolFailed(
            f"Nothing was written: this server replicates {access.url}, but is the proxy of another cluster.",
            "Correct `driver.upstream.servers`, or name the destination with `rewinddb restore --into URL`.",
        )
    return target


def check_table(session: DriverSession, table: SourceTable) -> bool:
    """Raises ToolFailed unless a table still has its name and may be written. Returns whether it has a write hook."""
    query = r.db(SYSTEM_DATABASE).table("table_config").get(table.id)
    config, name = session.run(f"configuration of {table.name}", query) or {}, table.name
    if (config.get("db"), config.get("name")) != name:
        raise ToolFailed(f"Nothing was written: the source has just dropped or renamed {name}.", "Try again.")
    has_hook = bool(config.get("write_hook"))
    require_permissions(session, row_needs(table.name, has_hook))
    return has_hook


def _upstream_ids(access: SourceAccess, source: ConnectionParams) -> set[str]:
    reasons = []
    for host, port in access.upstream:
        try:
            return _cluster_ids(replace(source, host=host, port=port, tls_cert=access.upstream_ca_file or None))
        except ToolFailed as error:
            reasons.append(error.message)
            if not isinstance(error, ServerUnreachable):
                break
    raise ToolFailed(f"Nothing was written: the proxied cluster may not be {access.url}. {' '.join(reasons)}")


def _cluster_ids(target: ConnectionParams) -> set[str]:
    """Returns the IDs of the databases and, with permission, of the servers."""
    with closing(DriverSession(target)) as session:
        ids = set(session.run("list databases", r.db(SYSTEM_DATABASE).table("db_config")["id"]))
        with suppress(PermissionDenied):
            ids.update(session.run("list servers", r.db(SYSTEM_DATABASE).table("server_config")["id"]))
        return ids
