"""The audit log: a JSON-lines file of who changed users, permissions, tables, settings and other catalog objects.

Each server writes what it applies, whichever server received the query. Every member therefore has the complete record,
and it contains only committed changes.
"""

import json
import logging
import os
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any, Final

from rewinddb.model.catalog import Catalog
from rewinddb.model.errors import BadSetting
from rewinddb.model.log.catalog_changes import CatalogChange, describe_change
from rewinddb.model.log.effect import Effect
from rewinddb.model.log.origin import Origin, is_catalog_mark, origin_of
from rewinddb.model.text.formatting import format_time

log = logging.getLogger("rewinddb.server")

LOGGER: Final = "rewinddb.audit"
TAIL_BYTES: Final = 64 << 10  # searched for the last line


class AuditFile(logging.FileHandler):
    """The audit file, which is reopened with the other log files after rotation."""

    def __init__(self, path: str) -> None:
        """Raises BadSetting if it cannot be written."""
        try:
            super().__init__(path, encoding="utf-8")
        except OSError as error:
            raise BadSetting(
                f"logging.audit_file: found {path!r}; allowed: a file that can be written ({error})"
            ) from error

    def handleError(self, record: logging.LogRecord) -> None:
        """Writes a record that could not be written to the server log instead."""
        log.error("the audit log cannot be written (%s): %s", sys.exc_info()[1], record.getMessage())


class AuditLog:
    """Writes a line for each log entry in which a user changed the catalog.

    Args:
        catalog: Returns the catalog as it is before a change.
        soon: Schedules a call for after the current entry has been applied.
    """

    def __init__(
        self,
        path: str,
        catalog: Callable[[], Catalog],
        cluster_id: str,
        server: Callable[[], str],
        soon: Callable[..., object],
    ) -> None:
        """Raises BadSetting if the file cannot be written."""
        self._catalog = catalog
        self._cluster_id = cluster_id
        self._server = server
        self._soon = soon
        self._handler = AuditFile(path)
        self._logger = logging.getLogger(LOGGER)
        self._logger.propagate = False
        self._logger.setLevel(logging.INFO)
        self._logger.handlers[:] = [self._handler]
        self._written_index = last_audited_index(Path(path), cluster_id)
        self._entry: tuple[int, int, Origin, list[CatalogChange]] | None = None

    def before_change(self, log_index: int, time_ms: int, effect: Effect) -> None:
        """Call with each catalog effect before it is applied."""
        if is_catalog_mark(effect):
            self._write()
            if log_index > self._written_index:  # otherwise it is being replayed after a crash
                self._entry = log_index, time_ms, origin_of(effect), []
                self._soon(self._write)
        if self._entry is not None and self._entry[0] == log_index:
            change = describe_change(self._catalog(), effect)
            if change is not None:
                self._entry[3].append(change)

    def close(self) -> None:
        """Writes the pending record and closes the file."""
        self._write()
        self._logger.removeHandler(self._handler)
        self._handler.close()

    def _write(self) -> None:
        entry, self._entry = self._entry, None
        if entry is None or not entry[3] or not entry[2].user:
            return
        log_index, time_ms, (user, address, text), changes = entry
        line: dict[str, Any] = {
            "time": format_time(time_ms),
            "cluster": self._cluster_id,
            "log_index": log_index,
            "server": self._server(),
            "user": user,
            "address": address,
            "query": text,
            "changes": [{"change": one.change, "what": one.what, "name": one.name} for one in changes],
        }
        self._logger.info("%s", json.dumps(line))
        self._written_index = log_index


def last_audited_index(path: Path, cluster_id: str) -> int:
    """The last log index recorded in the file, or 0 if its last record is from another cluster.

    Also terminates a line left incomplete by a crash, so that the next record starts on its own line.
    """
    with path.open("rb+") as file:
        file.seek(max(file.seek(0, os.SEEK_END) - TAIL_BYTES, 0))
        tail = file.read()
        if tail and not tail.endswith(b"\n"):
            file.write(b"\n")
    for line in reversed(tail.splitlines()):
        try:
            record = json.loads(line)
            return int(record["log_index"]) if record["cluster"] == cluster_id else 0
        except ValueError, LookupError, TypeError:
            continue  # truncated, or not an audit record
    return 0
