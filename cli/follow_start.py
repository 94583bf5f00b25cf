"""`rewinddb follow URL`: begins to follow, or changes how a source is followed.

One rule: what does not work is taken back, so that a typing error changes nothing.
"""

from __future__ import annotations

import time
from collections.abc import Mapping
from typing import Any, Final

from rewinddb.cli.admin_client import POLL_INTERVAL_S, AdminClient, system_table
from rewinddb.cli.output import Output
from rewinddb.dump.driver_client import r
from rewinddb.dump.progress import plural
from rewinddb.migration.replication.worker.address import parse_address
from rewinddb.model.errors import ToolFailed

CONNECT_TIMEOUT_S: Final = 60.0  # a cluster with hundreds of tables takes long to tell of them
SOURCE_ID: Final = "main"
CONNECTING: Final = "connecting"
FAILING: Final = "failing"
NOT_REPLICATED: Final = "not followed"
MISSING_AT_SOURCE: Final = "not at the source"

Row = dict[str, Any]


def start_replication(client: AdminClient, output: Output, url: str, given: Row, is_moved: bool) -> None:
    """given: the fields of the source's row that flags name. is_moved: the source that is followed is at `url` now."""
    address = parse_address(url)
    before = next(iter(client.rows("sources")), None)
    if before is None:
        _insert_source(client, {"id": SOURCE_ID, "url": url, **given})
    elif parse_address(before["url"]) != address and not is_moved:
        raise ToolFailed(
            f"{before['url']} is followed already, and there can be only one source.",
            "If it is the same cluster under another address, add --new-address. `rewinddb follow --stop` ends it.",
        )
    else:
        wanted = {**given, "url": url} if parse_address(before["url"]) != address else given
        given = {name: value for name, value in wanted.items() if before.get(name) != value}
        if given:
            client.update("sources", before["id"], given)
    key = SOURCE_ID if before is None else before["id"]
    try:
        shown = _wait_until_connected(client, key, url)
        if "only" in given:
            _check_names(shown)
    except (ToolFailed, KeyboardInterrupt):
        _revert(client, key, before, given)
        raise
    for found in shown["tables"]:
        if found["state"] == NOT_REPLICATED:
            output.warn(f"{found['table']} is not followed: {found['error']}")
    count = plural(len(shown["tables"]), "table", "tables")
    how = "" if before is None else ", as changed" if given else " as before"
    if shown["state"] == CONNECTING:
        count = "its tables are being listed"
    output.done([f"following {url}{how}: {count}; `rewinddb follow --status` shows how far they are"], shown)


def _insert_source(client: AdminClient, row: Row) -> None:
    try:
        client.write("follow", system_table("sources").insert(r.expr(row)))
    except ToolFailed as error:
        if "Duplicate primary key" in error.message:
            raise ToolFailed("Somebody else has just begun to follow a source.", "See `follow --status`.") from error
        raise


def _wait_until_connected(client: AdminClient, key: str, url: str) -> Row:
    """The source's row once it is followed, or still being connected to after a while. Raises ToolFailed."""
    until_s = time.monotonic() + CONNECT_TIMEOUT_S
    while True:
        shown = client.row("sources", key)
        if shown is None:
            raise ToolFailed("Somebody else has just ended the following.")
        if shown["state"] == FAILING:
            raise ToolFailed(f"{url} is not followed: {shown['error']}")
        if time.monotonic() > until_s or not (shown["state"] == CONNECTING or shown["replace"]):
            return shown
        time.sleep(POLL_INTERVAL_S)


def _check_names(shown: Row) -> None:
    """Raises ToolFailed if the source has no database or table of a name that was asked for."""
    absent = [found for found in shown["tables"] if found["state"] == MISSING_AT_SOURCE]
    if absent:
        raise ToolFailed(" ".join(f"`{found['table']}`: {found['error']}" for found in absent))


def _revert(client: AdminClient, key: str, before: Row | None, changed: Mapping[str, Any]) -> None:
    if before is None:
        client.delete("sources", key)
    elif changed:
        client.update("sources", key, {name: before.get(name) for name in changed})
