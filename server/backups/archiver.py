"""Supervises log archiving: one child process per vault, which receives the end of the log every second.

Vaults are independent, so a slow, full or unreachable one delays no other. The WAL is retained for required vaults
until they have it, up to a limit. Beyond that it is released, and the vault is broken until it gets a new base backup.
"""

from __future__ import annotations

import logging
from collections import deque
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, Final, Protocol

from rewinddb.backup.vaults.access import stored_access
from rewinddb.server.backups.children import Child, Children
from rewinddb.server.backups.rows import Row

log = logging.getLogger("rewinddb.backup")

STARTING: Final = "starting"
OK: Final = "ok"
UNAVAILABLE: Final = "unavailable"
REFUSED: Final = "refused"
PAUSED: Final = "paused"
BROKEN: Final = "broken: needs a new image"
RESTART_S: Final = 15.0
PATIENCE: Final = 3
KEPT_SAMPLES: Final = 4000
NOTE_ENTRIES: Final = 5000  # progress is recorded for other members after this many entries, or NOTE_BYTES of log
NOTE_BYTES: Final = 64 << 20
HIDDEN: Final = ("claimed", "label", "since_index", "noted_index")  # document fields that the table omits


class LogState(Protocol):
    """The archiver's view of this server's log."""

    @property
    def first_index(self) -> int: ...
    @property
    def archivable_index(self) -> int:
        """The last entry that is committed, synced and applied here."""

    @property
    def is_quiet(self) -> bool:
        """Whether the log ends at `archivable_index`."""

    @property
    def folder(self) -> str: ...
    def terms(self, low: int, high: int) -> list[tuple[int, int]]:
        """Returns the (first entry, raft_term) runs that cover the entries `low` to `high`."""

    def changed_ms(self, after_index: int) -> int | None:
        """Returns the timestamp of the first change after that entry, or None."""

    def bytes_from(self, index: int) -> int:
        """Estimates the size of the log from that entry on."""


class Shipping:
    """The archiving state of one vault."""

    def __init__(self, document: Row, began_s: float) -> None:
        self.document = document
        self.began_s = began_s
        self.child: Child | None = None
        self.state = STARTING
        self.error = ""
        self.warning = ""  # a non-fatal problem with the location
        self.label: dict[str, Any] | None = None  # its vault.json, once it was read
        self.shipped_index: int | None = None
        self.bytes = 0
        self.retry_at_s = 0.0
        self.lacks_since: tuple[int, int] | None = None  # cache: (last archived entry, time of the next change)
        self.behind_since_s: float | None = None  # since when the vault has been behind
        self.is_let_go = False  # the log that it needed was released
        self.sign = ""  # this server's newest lease token (`backup.vaults.fence`)
        self.others_write = False  # another server holds the lease, or may hold it

    @property
    def name(self) -> str:
        return str(self.document["name"])

    @property
    def is_refused(self) -> bool:
        return self.state == REFUSED

    @property
    def shown_state(self) -> str:
        if self.document["pause"]:
            return PAUSED
        return BROKEN if self.state == OK and self.document["missing"] else self.state


class Archiver:
    """Archives the log to all vaults. Runs on the reactor thread; call `tick` once per second.

    Args:
        documents: returns the configured vaults by ID.
        amend: `amend(id, changes)` commits changes to a vault's document.
        log_limit: returns how many bytes of log may be retained for vaults, given the settings and free space.
        stall_s: the stall timeout of vault jobs. PATIENCE times as much applies here, since an entry may be large.
        on_sign: called with the key and name of each new lease token (`backup.vaults.fence`).
    """

    def __init__(
        self,
        state: LogState,
        children: Children,
        documents: Callable[[], Mapping[str, Row]],
        amend: Callable[[str, Row], None],
        cluster_id: str,
        now_ms: Callable[[], int],
        log_limit: Callable[[], int],
        stall_s: float,
        on_sign: Callable[[str, str], None],
    ) -> None:
        self._state = state
        self._children = children
        self._documents = documents
        self._amend = amend
        self.cluster_id = cluster_id
        self._now_ms = now_ms
        self.log_limit = log_limit
        self._stall_s = stall_s * PATIENCE
        # (monotonic time, archivable index): when the log was last seen to end at each index, sampled every second.
        self._samples: deque[tuple[float, int]] = deque(maxlen=KEPT_SAMPLES)
        self.shippings: dict[str, Shipping] = {}
        self._on_sign = on_sign

    # -- each second

    def tick(self) -> None:
        """Starts and stops children as vaults change, and sends them the current end of the log."""
        self._follow_configuration()
        now_s, last = self._children.seconds(), self._state.archivable_index
        if self._samples and self._samples[-1][1] == last:
            self._samples.pop()
        self._samples.append((now_s, last))
        for shipping in self.shippings.values():
            if shipping.child is not None:
                shipping.child.send(self._order(shipping, last))
                self._end_stalled(shipping, last, now_s)
            elif not shipping.document["pause"] and now_s >= shipping.retry_at_s:
                self._start(shipping)

    def stop(self) -> None:
        """Stops archiving. Called when this server steps down or shuts down."""
        for shipping in self.shippings.values():
            self._end(shipping, "The server no longer ships the log.")
        self.shippings.clear()
        self._samples.clear()  # no samples are taken meanwhile

    def _follow_configuration(self) -> None:
        documents = self._documents()
        for vault_id, shipping in list(self.shippings.items()):
            document = documents.get(vault_id)
            if document is None:
                self._end(shipping, "The vault was removed.")
                del self.shippings[vault_id]
            elif document is not shipping.document:
                before, shipping.document = shipping.document, document
                is_moved = stored_access(before) != stored_access(document)
                if is_moved or document["pause"]:
                    self._end(shipping, "The vault was changed.")
                    shipping.state, shipping.error, shipping.retry_at_s = STARTING, "", 0.0
                if is_moved:
                    shipping.shipped_index = shipping.label = None
        for vault_id, document in documents.items():
            if vault_id not in self.shippings:
                self.shippings[vault_id] = Shipping(document, self._children.seconds())

    def label(self, vault_id: str) -> dict[str, Any] | None:
        """Returns a vault's vault.json, or None if it has not been read yet."""
        shipping = self.shippings.get(vault_id)
        return None if shipping is None else shipping.label

    def sign(self, vault_id: str) -> str:
        """Returns this server's newest lease token for a vault, or ""."""
        shipping = self.shippings.get(vault_id)
        return "" if shipping is None else shipping.sign

    def note_label(self, vault_id: str, label: dict[str, Any]) -> None:
        """Records a vault.json that another job has read."""
        if vault_id in self.shippings:
            self.shippings[vault_id].label = label

    def _order(self, shipping: Shipping, last: int) -> Row:
        first = self._state.first_index
        return {
            "first_index": first,
            "last_index": last,
            "terms": self._state.terms(first, last),  # all of them, since a vault may have lost entries
            "quiet_ms": self._now_ms() if self._state.is_quiet else None,
        }

    def gap_s(self, shipping: Shipping) -> float:
        """Returns a vault's archive lag (its current RPO) in seconds, overestimating if in doubt."""
        shipped = shipping.shipped_index
        if shipped is None and shipping.document["pause"]:
            shipped = shipping.document["noted_index"]
        now_s = self._children.seconds()
        if shipped is None:  # its position is not known yet
            return now_s - shipping.began_s
        if shipped >= self._state.archivable_index:
            return 0.0
        was_complete_s = max((seen_s for seen_s, index in self._samples if index <= shipped), default=None)
        if was_complete_s is not None:
            return max(now_s - was_complete_s, 0.0)
        return max(self._now_ms() - self._lacks_since_ms(shipping, shipped), 0) / 1000

    def is_followed(self, vault_id: str) -> bool:
        """Whether the local log continues where the vault's ends. Assumes so if in doubt."""
        shipping = self.shippings.get(vault_id)
        if shipping is None:
            return True
        document, shipped = shipping.document, shipping.shipped_index
        if shipped is None and document["pause"]:
            shipped = document["noted_index"]
        return not document["missing"] and (shipped is None or shipped + 1 >= self._state.first_index)

    def _lacks_since_ms(self, shipping: Shipping, shipped: int) -> int:
        """Returns the timestamp of the first change that a vault lacks."""
        if shipping.lacks_since is None or shipping.lacks_since[0] != shipped:
            changed_ms = self._state.changed_ms(shipped)
            if changed_ms is None:
                return self._now_ms()
            shipping.lacks_since = (shipped, changed_ms)
        return shipping.lacks_since[1]

    # -- one child

    def _end_stalled(self, shipping: Shipping, last: int, now_s: float) -> None:
        """Restarts a child that makes no progress and reports no error."""
        if shipping.shipped_index is not None and shipping.shipped_index >= last:
            shipping.behind_since_s = None
            return
        if shipping.behind_since_s is None:
            shipping.behind_since_s = now_s
        assert shipping.child is not None
        silent_s = now_s - max(shipping.behind_since_s, shipping.child.heard_s)
        if silent_s > self._stall_s:
            shipping.state, shipping.error = (
                UNAVAILABLE,
                f"Nothing was heard for {silent_s:.0f} seconds: it seems to hang.",
            )
            log.warning("vault %s: %s", shipping.name, shipping.error)
            self._end(shipping, shipping.error)
            shipping.behind_since_s = None

    def _start(self, shipping: Shipping) -> None:
        document = shipping.document
        job = {
            "job": "ship",
            "vault": stored_access(document).as_plain(),
            "log": self._state.folder,
            "cluster_id": self.cluster_id,
            "is_known": document["claimed"],
            "start_after": document["since_index"],
            "others": self._labels_before(document),
        }
        child = self._children.start(job, lambda event: self._on_event(shipping, child, event))
        shipping.child = child

        def ended(failure: Any) -> None:
            if shipping.child is child:
                shipping.child = None
                shipping.retry_at_s = self._children.seconds() + RESTART_S
                if (shipping.state, shipping.error) != (REFUSED, str(failure.value)):
                    log.error("the log is no longer shipped to vault %s: %s", shipping.name, failure.value)
                shipping.state, shipping.error = REFUSED, str(failure.value)

        child.done.addErrback(ended)

    def _labels_before(self, document: Row) -> Row:
        """Returns name -> vault.json of the vaults added before this one, whose locations it must not share."""

        def age(vault: Row) -> tuple[float, str]:
            added = vault.get("added")  # None if an earlier version added it
            return (0.0 if added is None else added["epoch_time"], vault["id"])

        vaults = self._documents().values()
        return {one["name"]: one["label"] for one in vaults if one.get("label") and age(one) < age(document)}

    def _end(self, shipping: Shipping, why: str) -> None:
        child, shipping.child = shipping.child, None
        if child is not None:
            child.kill(why)

    def _on_event(self, shipping: Shipping, child: Child, event: Row) -> None:
        if shipping.child is not child:
            return
        kind = event["event"]
        if kind in ("ready", "shipped"):
            if shipping.state in (UNAVAILABLE, REFUSED):
                log.info("vault %s is back", shipping.name)
            shipping.state, shipping.error, shipping.others_write = OK, "", False
            if event.get("warning", shipping.warning) != shipping.warning:
                shipping.warning = event["warning"]
                log.warning("vault %s: %s", shipping.name, shipping.warning or "it is no longer open to others")
            shipping.label = event.get("label", shipping.label)
            shipping.shipped_index = event["index"]
            shipping.bytes += event.get("bytes", 0)
            self._note(shipping, event["index"])
        elif kind == "error":
            if shipping.state != UNAVAILABLE:
                log.warning("vault %s: %s", shipping.name, event["message"])
            shipping.state, shipping.error = UNAVAILABLE, event["message"]
        elif kind == "others_write":
            if event["is_seen"] and shipping.state != REFUSED:
                log.error("the log is not shipped to vault %s: %s", shipping.name, event["message"])
            shipping.state, shipping.error = REFUSED if event["is_seen"] else STARTING, event["message"]
            shipping.others_write, shipping.sign = True, ""
        elif kind == "sign":
            shipping.sign = event["sign"]
            self._on_sign(event["key"], event["sign"])
        elif kind == "late":
            entries = f"{event['first']} to {event['last']}"
            log.warning(
                "vault %s: entries %s came late from a server that writes there no more: deleted",
                shipping.name,
                entries,
            )
        elif kind == "missed":
            shipping.is_let_go = False
            log.error(
                "vault %s lacks the log entries %d to %d, which were released: it needs a new image",
                shipping.name,
                event["first"],
                event["last"],
            )
            self._amend(shipping.document["id"], {"missing": [event["first"], event["last"]]})

    def _note(self, shipping: Shipping, index: int) -> None:
        """Periodically commits a vault's progress, because other members retain their logs for it too.

        It is not done for every segment, since each update is an entry that must be archived as well.
        """
        document = shipping.document
        changes: Row = {} if document["claimed"] else {"claimed": True}
        if shipping.label is not None and shipping.label != document.get("label"):
            changes["label"] = shipping.label
        noted = document["noted_index"]
        if index - noted >= NOTE_ENTRIES or (index > noted and self._state.bytes_from(noted + 1) >= NOTE_BYTES):
            changes["noted_index"] = index
        if changes:
            self._amend(document["id"], changes)

    # -- log retention

    def keep_from(self) -> int | None:
        """Returns the first entry that a required vault needs; None if there is none or the limit is exceeded."""
        needed = self._needed(self._documents())
        most_bytes = self.log_limit()
        if needed is None or self._state.bytes_from(needed) <= most_bytes:
            return needed
        for shipping in self.shippings.values():
            is_behind = shipping.shipped_index is None or shipping.shipped_index < self._state.archivable_index
            if shipping.document["required"] and is_behind and not shipping.is_let_go:
                shipping.is_let_go = True
                log.error(
                    "vault %s is too far behind: the log has grown beyond %d bytes and is released",
                    shipping.name,
                    most_bytes,
                )
        return None

    def held_bytes(self, shipping: Shipping) -> int:
        """Returns the bytes of log retained for a lagging vault."""
        shipped = shipping.shipped_index
        if not shipping.document["required"] or (shipped or 0) >= self._state.archivable_index:
            return 0
        return self._state.bytes_from(shipping.document["noted_index"] + 1 if shipped is None else shipped + 1)

    def _needed(self, documents: Mapping[str, Row]) -> int | None:
        return min(self._needs(documents), default=None)

    def _needs(self, documents: Mapping[str, Row]) -> Iterable[int]:
        for vault_id, document in documents.items():
            if document["required"]:
                shipping = self.shippings.get(vault_id)
                shipped = shipping.shipped_index if shipping is not None else None
                yield document["noted_index"] + 1 if shipped is None else shipped + 1


def vault_rows(archiver: Archiver, documents: Mapping[str, Row], inventories: Mapping[str, Row]) -> Sequence[Row]:
    """Returns the rows of `rethinkdb.vaults`: configuration, archiving state and the latest listing."""
    rows = []
    for vault_id, document in documents.items():
        shipping = archiver.shippings.get(vault_id)
        row = {name: value for name, value in document.items() if name not in HIDDEN}
        row["state"] = STARTING if shipping is None else shipping.shown_state
        row["error"] = (shipping.error or None) if shipping is not None else None
        row["gap"] = round(archiver.gap_s(shipping), 3) if shipping is not None else None
        row["shipped_index"] = shipping.shipped_index if shipping is not None else None
        row["inventory"] = inventories.get(vault_id)
        rows.append(row)
    return rows
