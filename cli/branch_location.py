"""Finds the member that has a branch, since a balancer may connect each command to another one.

A name means the connected member's own branch if it has one, which also works without a leader.
"""

import socket
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, Final

from rewinddb.cli.admin_client import AdminClient, system_table
from rewinddb.cli.system_tables import BRANCHES, MEMBERS
from rewinddb.dump.driver_client import ConnectionParams
from rewinddb.model.errors import ToolFailed

if TYPE_CHECKING:
    from rewinddb.cli.rows import BranchRow, MemberRow

PROBE_TIMEOUT_S: Final = 2.0


def local_client(server: ConnectionParams) -> AdminClient:
    """Returns a client for the branches of the connected member alone."""
    return AdminClient(server, read_mode="outdated")


@contextmanager
def client_for_branch(server: ConnectionParams, name: str | None) -> Iterator[AdminClient]:
    """Yields a client that reaches the named branch on any member. Without a name, it is a `local_client`."""
    with local_client(server) as client:
        if name is None or client.row(BRANCHES, name) is not None:
            yield client
            return
    with AdminClient(server) as client:
        row = next((one for one in client.rows(BRANCHES) if one["name"] == name), None)
        if row is None and (silent := _silent_members(client)):
            raise ToolFailed(f"No member that responds has a branch `{name}`.", f"Try again when {silent} can answer.")
        if row is not None and "also_on" in row:
            raise ToolFailed(_describe_namesakes(row), "Connect to the member whose branch you mean.")
        yield client


def all_branches(server: ConnectionParams, warn: Callable[[str], None]) -> list[BranchRow]:
    """Returns the branches of all members by name, and warns of those that it cannot list."""
    with local_client(server) as own, AdminClient(server) as cluster:
        listed = cluster.rows(BRANCHES)
        rows = {(row["name"], row.get("server", "")): row for row in (*listed, *own.rows(BRANCHES))}
        if silent := _silent_members(cluster):
            warn(f"The list lacks the branches of {silent}, which did not respond.")
    for row in listed:
        if "also_on" in row:
            warn(_describe_namesakes(row))
    return [rows[key] for key in sorted(rows)]


def _describe_namesakes(row: BranchRow) -> str:
    return f"Several members have a branch `{row['name']}`: {', '.join([row['server'], *row['also_on']])}."


def _silent_members(client: AdminClient) -> str:
    return ", ".join(row["name"] for row in client.rows(MEMBERS) if row["health"] in ("unreachable", "starting"))


def branch_host(client: AdminClient, server: ConnectionParams, branch: BranchRow) -> str:
    """Returns the host that serves a branch: the one that the user named if it does, or else that of its member."""
    members: list[MemberRow] = client.run(system_table(MEMBERS).pluck("name", "address"), "read members")
    addresses = {member["name"]: member["address"] for member in members}
    address = addresses.get(branch["server"])
    if len(addresses) == 1 or not address:
        return server.host
    if branch["server"] == client.server_name and _accepts_connections(server.host, branch["port"]):
        return server.host
    host = address.rpartition(":")[0].strip("[]")
    return "localhost" if (host, server.host) == ("127.0.0.1", "localhost") else host  # which a certificate may name


def _accepts_connections(host: str, port: int) -> bool:
    try:
        socket.create_connection((host, port), PROBE_TIMEOUT_S).close()
    except OSError:
        return False
    return True
