"""Has a child process write changes back to the source, on the server that leads, while the source may own them again.

One rule: the log is kept from the first entry on that may not be written there, on every member, since each may lead.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import Any, Final

from twisted.internet.defer import Deferred

from rewinddb.model.catalog import Catalog
from rewinddb.model.errors import RewindError
from rewinddb.server.backups.archiver import LogState
from rewinddb.server.backups.children import Child, Children
from rewinddb.server.backups.records import BackupRecords
from rewinddb.server.following.ownership import OWNERSHIP, WRITTEN, Row, is_returnable, ownership
from rewinddb.server.following.questions import Questions

log = logging.getLogger("rewinddb.server")

KEEP_EVERY_S: Final = 5.0  # how far it is, if rows were written; what comes after may be written twice
KEEP_IDLE_S: Final = 300.0
FIRST_PAUSE_S: Final = 0.5
MAX_PAUSE_S: Final = 30.0


class WriteBack:
    """`tick` is to be called once per second. where: see `taking_over.Ports`."""

    def __init__(
        self,
        catalog: Callable[[], Catalog],
        records: BackupRecords,
        children: Children,
        state: LogState,
        where: Callable[[], str],
    ) -> None:
        self.error = ""  # why nothing is written at the moment
        self.index = 0  # up to this entry all is written
        self._questions = Questions(lambda order: None)
        self._questions.fail("Changes are not written back at the moment.")
        self._catalog = catalog
        self._records = records
        self._children = children
        self._state = state
        self._where = where
        self._child: Child | None = None
        self._document: Row = {}  # that the log has, or will have soon
        self._told = 0  # up to this entry the child may read
        self._kept_s = 0.0
        self._rows = 0  # written since it was kept how far it is
        self._settled = 0
        self._next_s = 0.0
        self._pause_s = FIRST_PAUSE_S

    # -- life

    def tick(self) -> None:
        """Writes what is new."""
        document = ownership(self._catalog())
        if not self._records.is_leader() or WRITTEN not in self._records.documents(OWNERSHIP):
            self.stop("Changes are not written back any more.")
            return
        if self._child is None:
            if is_returnable(document) and self._children.seconds() >= self._next_s:
                self._begin()
            return
        self.go_on()
        self._keep()

    def go_on(self) -> None:
        """Tells the child what there is."""
        first, last = self._state.first_index, self._state.archivable_index
        if self._child is not None and last > self._told:
            self._told = last
            terms = self._state.terms(max(first, self.index), last)
            self._child.send({"first_index": first, "last_index": last, "terms": terms})

    def ask(self, name: str, **fields: Any) -> Deferred[Any]:
        """An answer of the source; fails with RewindError. The process is begun if it was not yet."""
        if self._child is None:
            self._begin()
        return self._questions.ask(name, **fields)

    def stop(self, why: str = "The server stops.") -> None:
        child, self._child = self._child, None
        if child is not None:
            child.kill(why)

    def _begin(self) -> None:
        document, written = ownership(self._catalog()), self._records.documents(OWNERSHIP).get(WRITTEN)
        if document is None or written is None:
            return
        self._document, self._told = written, 0
        source = document["source"]
        place = {name: source[name] for name in ("url", "password_file", "tls_ca_file")}
        job = {"job": "write_back", "log": self._state.folder, "document": written, "where": self._where(), **place}
        self.index = self._settled = written["index"]
        self._child = child = self._children.start(job, self._heard)
        self._questions = Questions(child.send)
        child.done.addBoth(lambda outcome: self._ended(child, outcome))
        self.go_on()

    def _ended(self, child: Child, outcome: Any) -> None:
        why = str(getattr(outcome, "value", "It has ended."))
        if child is not self._child:
            return
        self._child = None
        self._questions.fail(why)
        if why != self.error:
            log.warning("changes cannot be written back to the source, and are tried again: %s", why)
        self.error = why
        self._next_s = self._children.seconds() + self._pause_s
        self._pause_s = min(2 * self._pause_s, MAX_PAUSE_S)

    def _heard(self, event: Row) -> None:
        kind = event["event"]
        if kind == "answer":
            self._questions.answered(event)
        elif kind == "settled":
            self._settled = event["index"]
        elif kind == "written":
            self.index, self.error, self._pause_s = event["index"], "", FIRST_PAUSE_S
            self._rows += event["rows"]
            if "state" in event:
                self._keep(event["state"])

    # -- how far it is

    def _keep(self, state: Row | None = None) -> None:
        """Puts into the log how far it is: now and then, and whenever names have changed."""
        now_s = self._children.seconds()
        if state is None and now_s - self._kept_s < (KEEP_EVERY_S if self._rows else KEEP_IDLE_S):
            return
        self._kept_s, self._rows = now_s, 0
        self._document = {**self._document, **(state or {}), "index": self.index}
        child = self._child

        def answer(is_kept: bool) -> None:
            """The child waits for that before it changes the catalog there again."""
            if state is None or child is None or child is not self._child:
                return
            if is_kept:
                child.send({"kept": True})
            else:
                self.stop("The log did not take how far changes are written back.")  # the next tick begins anew

        kept = self._records.update(OWNERSHIP, WRITTEN, self._document)
        kept.addCallbacks(lambda _: answer(True), lambda failure: answer(False))  # the failure was logged

    def keep_from(self) -> int | None:
        """The first entry of the log that may not be written there."""
        document = self._records.documents(OWNERSHIP).get(WRITTEN)
        return None if document is None else int(document["index"]) + 1

    @property
    def problems(self) -> list[str]:
        """What the source has refused."""
        document = self._records.documents(OWNERSHIP).get(WRITTEN, {})
        return [f"{about}: {why}" for about, why in document.get("problems", {}).items()]

    @property
    def behind(self) -> int:
        """So many entries of the log are not written yet."""
        return max(self._state.archivable_index - self.index, 0)

    def settle(self, index: int) -> Callable[[], bool]:
        """Has all up to an entry written, and put on disk there; gives a function that says whether that is done, or
        raises RewindError."""
        asked = False

        def is_done() -> bool:
            nonlocal asked
            if self._child is None:
                raise RewindError(self.error or "Nothing is written back at the moment.")
            if self.index < index:
                self.go_on()
            elif not asked:
                asked = True
                self._child.send({"settle": True})
            return self._settled >= index

        return is_done
