"""The child process that writes changes back to the cluster whose place was taken, while that may own them again.

    in    {"first_index", "last_index", "terms": [[first entry, raft_term], ...]}, {"settle": true}, {"question": ...},
          {"kept": true} (the log has one more `state`)
    out   written (up to which entry, how many rows, and `state` where that has changed), settled (all of it is on disk
          there), answer

One rule: an entry counts as written once the other cluster has acknowledged all of its rows.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any, Final

from rethinkdb.errors import ReqlError

from rewinddb.backup.archives.older_servers import has_write_hooks
from rewinddb.backup.cut_over.questions import SourceQuestions
from rewinddb.backup.cut_over.replay import Place, Replay, is_change
from rewinddb.backup.driver_link import RAW_FORMATS, Session, Target, r, run_with_rows, server_version
from rewinddb.backup.following.reaching import reached
from rewinddb.backup.server_pipe import ServerPipe
from rewinddb.model.effect import DELETE_ROW, PUT_ROW, decode
from rewinddb.model.errors import ToolFailed
from rewinddb.model.keys import key_from_bytes
from rewinddb.wal.log_tail import Known, LogTail
from rewinddb.wal.record import FIRST_ENTRY_KIND, Record

CLIENTS: Final = 8
READ_BYTES: Final = 4 << 20  # of the log at once
MOST_ROWS: Final = 200  # in one query
MOST_BYTES: Final = 1 << 20
ORDER_S: Final = 60.0

Versions = dict[bytes, bytes | None]
"""The newest versions of rows by key; None: to be deleted."""


def write_back(job: Mapping[str, Any], pipe: ServerPipe) -> dict[str, Any]:
    """Writes until standard input ends. Fields: url, password_file, tls_ca_file, log (a folder), document (see
    `replay.Replay`) and where (to write to in place of the other cluster)."""
    target = reached(job["url"], job["password_file"], job["tls_ca_file"])
    return _WritingBack(job, pipe, target).run()


class _WritingBack:
    def __init__(self, job: Mapping[str, Any], pipe: ServerPipe, target: Target) -> None:
        self._pipe = pipe
        self._index = int(job["document"]["index"])  # up to this entry all is written
        self._rows = 0  # written since the server was told
        self._unkept = 0  # states that were told, and that the log may not have
        self._postponed: deque[dict[str, Any]] = deque()  # orders that came while it waited for that
        self._unsettled: set[int] = set()  # tables, which may get other names meanwhile
        self._tail = LogTail(Path(job["log"]))
        self._session = Session(target)
        _, version = server_version(self._session)
        self._options = {"ignore_write_hook": True} if has_write_hooks(version) else {}
        self._replay = Replay(job["document"], self._session, version, job["where"])
        self._questions = SourceQuestions(target, pipe.send_event, set)
        self._writers = [Session(target) for _ in range(CLIENTS)]
        self._pool = ThreadPoolExecutor(CLIENTS)

    def run(self) -> dict[str, Any]:
        known = Known(1, 0, ())
        while True:
            order = self._postponed.popleft() if self._postponed else self._next_order()
            if order is None:
                continue
            if "question" in order:
                self._questions.ask(order["question"])
            elif "settle" in order:
                self._settle()
            else:
                terms = [(int(first), int(term)) for first, term in order["terms"]]
                known = Known(order["first_index"], order["last_index"], terms)
                self._write(known)

    def _next_order(self) -> dict[str, Any] | None:
        order = self._pipe.next_order(ORDER_S)
        if order is not None and "kept" in order:
            self._unkept -= 1
            return None
        return order

    def _write(self, known: Known) -> None:
        """All entries that there are."""
        while records := self._tail.read(self._index + 1, known, READ_BYTES):
            self._write_records(records)
            self._tell(records[-1].log_index)

    def _tell(self, index: int) -> None:
        """All up to this entry is written."""
        self._index = index
        changed = {"state": self._replay.state} if self._replay.is_changed else {}
        self._unkept += len(changed)
        self._replay.is_changed = False
        self._pipe.send_event("written", index=index, rows=self._rows, **changed)
        self._rows = 0

    def _wait_until_kept(self, index: int) -> None:
        """Has the log keep all changes of the catalog so far, so that only the next one may be made a second time.

        Several could not: an index that is dropped again may be the one that has got its name since.
        """
        if self._replay.is_changed:
            self._tell(index)
        while self._unkept:
            if (order := self._next_order()) is not None:
                self._postponed.append(order)

    def _write_records(self, records: Sequence[Record]) -> None:
        rows: dict[int, Versions] = {}
        for record in records:
            if record.kind != FIRST_ENTRY_KIND or not record.payload:  # it is about the cluster
                continue
            for effect in decode(record.payload).effects:
                if effect[0] in (PUT_ROW, DELETE_ROW):
                    rows.setdefault(effect[1], {})[effect[2]] = effect[3] if effect[0] == PUT_ROW else None
                elif is_change(effect):
                    self._write_rows(rows)
                    rows = {}
                    self._wait_until_kept(record.log_index - 1)
                    self._replay.apply(effect)
        self._write_rows(rows)

    def _write_rows(self, rows: dict[int, Versions]) -> None:
        parts = [
            (place, part)
            for table_id, versions in rows.items()
            if (place := self._replay.place(table_id)) is not None
            for part in _parts(versions)
        ]
        self._rows += sum(len(part) for _, part in parts)
        self._unsettled.update(rows)
        shares = [parts[first::CLIENTS] for first in range(min(CLIENTS, len(parts)))]
        for problems in self._pool.map(self._write_share, self._writers, shares):
            for about, why in problems:
                self._replay.problem(about, why)

    def _write_share(self, session: Session, parts: Sequence[tuple[Place, Versions]]) -> list[tuple[str, str]]:
        """Writes rows over one connection; which tables had rows that were refused, and why. Raises ToolFailed."""
        problems = []
        for place, versions in parts:
            rows = [row for row in versions.values() if row is not None]
            keys = [r.expr(key_from_bytes(key)) for key, row in versions.items() if row is None]
            answers = []
            try:
                if rows:
                    answers.append(run_with_rows(session.connection, self._insert_into(place), rows, **RAW_FORMATS))
                if keys:
                    delete = place.term.get_all(*keys).delete(**self._options)
                    answers.append(delete.run(session.connection, **RAW_FORMATS))
            except ReqlError as error:
                raise ToolFailed(f"{place.database}.{place.name} cannot be written to: {error.message}") from error
            errors = [answer["first_error"] for answer in answers if answer["errors"]]
            problems += [(f"{place.database}.{place.name}", f"Rows were refused: {error}") for error in errors]
        return problems

    def _insert_into(self, place: Place) -> Callable[[str], Any]:
        return lambda mark: place.term.insert(mark, conflict="replace", **self._options)

    def _settle(self) -> None:
        """Has the other cluster put all of it on disk, also where tables have soft durability."""
        places = [place for table_id in self._unsettled if (place := self._replay.place(table_id)) is not None]
        shares = [places[first::CLIENTS] for first in range(min(CLIENTS, len(places)))]
        list(self._pool.map(_sync, self._writers, shares))
        self._unsettled.clear()
        self._pipe.send_event("settled", index=self._index)


def _sync(session: Session, places: Sequence[Place]) -> None:
    for place in places:
        session.run(f"sync {place.database}.{place.name}", place.term.sync())


def _parts(versions: Versions) -> Iterator[Versions]:
    """The rows for one query each."""
    part: Versions = {}
    size = 0
    for key, row in versions.items():
        if part and (len(part) >= MOST_ROWS or size + len(row or b"") > MOST_BYTES):
            yield part
            part, size = {}, 0
        part[key] = row
        size += len(row or b"")
    if part:
        yield part
