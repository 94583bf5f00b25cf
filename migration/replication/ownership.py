"""Who owns the data while RewindDB takes the place of the cluster that it follows: one document in the log.

    (none)      the source owns them, and is followed
    HOLDING     the source owns them; all clients wait, and the source may have a fence
    HERE        this cluster owns them; its changes are written back
    RETURNING   this cluster owns them; all clients wait until the source has the last change
    RETURNED    the source owns them; all clients wait until its fence is gone
    FINISHED    this cluster owns them for good

One rule: nothing else decides. Whoever leads after a crash goes on from this document.
"""

from __future__ import annotations

from typing import Any, Final

from rewinddb.model.catalog import Catalog
from rewinddb.model.effect import Effect
from rewinddb.model.errors import RewindError
from rewinddb.server.jobs.documents import delete_effect, put_effect

CUTOVERS: Final = "cut_overs"  # the jobs, and their system table
OWNERSHIP: Final = "ownership"  # the collection
STATE: Final = "state"  # the key of the document
REVERSE_STATE: Final = "written"  # the key of another one: what was written back, see `write_back`

HOLDING: Final = "holding"
OWNED: Final = "here"
ROLLING_BACK: Final = "returning"
UNFENCING: Final = "returned"
FINISHED: Final = "finished"

Row = dict[str, Any]


def ownership(catalog: Catalog) -> Row | None:
    """The document: `state`, `attempt` (the id of the job that wrote it), and what its state needs."""
    return catalog.documents(OWNERSHIP).get(STATE)


def hold_id(document: Row) -> str:
    """What tells one wait of all clients from another one."""
    return f"{document['attempt']} {document['state']}"


def is_owner(document: Row | None) -> bool:
    """Whether this cluster answers its clients itself."""
    return document is not None and document["state"] in (OWNED, ROLLING_BACK, FINISHED)


def is_held(document: Row | None) -> bool:
    """Whether all clients wait."""
    return document is not None and document["state"] in (HOLDING, ROLLING_BACK, UNFENCING)


def can_roll_back(document: Row | None) -> bool:
    """Whether changes are written back, so that the source can own the data again."""
    return document is not None and document["state"] in (OWNED, ROLLING_BACK)


def put_ownership(document: Row) -> Effect:
    """The effect that makes this the document."""
    return put_effect(OWNERSHIP, STATE, document)


def is_attempt_in(document: Row | None, attempt: str, *states: str) -> bool:
    """Whether this attempt is in one of these states."""
    return document is not None and document["attempt"] == attempt and document["state"] in states


def replaced_source(catalog: Catalog) -> Row | None:
    """The source whose place was taken, as its document in `sources` was, while it may own the data again."""
    document = ownership(catalog)
    return document["source"] if document is not None and can_roll_back(document) else None


def frozen_tables(catalog: Catalog) -> dict[int | str, str]:
    """Why nobody may change a table, by its number, while the source gets the last changes."""
    document, written = ownership(catalog), catalog.documents(OWNERSHIP).get(REVERSE_STATE)
    if document is None or written is None or not document.get("is_closed"):
        return {}
    why = "The server behind this one takes over again just now: try once more in a moment."
    return {int(number): why for number in written["tables"]}


def begin_cutover(catalog: Catalog, document: Row) -> list[Effect]:
    """The effects that begin to take over. Raises RewindError unless nobody has."""
    if ownership(catalog) is not None:
        raise RewindError("This cluster owns the data already, or is about to.")
    return [put_ownership(document)]


def begin_unfencing(catalog: Catalog, attempt: str) -> list[Effect]:
    """The effects after which the source owns the data, and only its fence has to go. Raises RewindError if this
    cluster owns them by now."""
    document = ownership(catalog)
    if document is None or not is_attempt_in(document, attempt, HOLDING, UNFENCING):
        raise RewindError("The cut-over has ended otherwise.")
    return [put_ownership({**document, "state": UNFENCING})]


def clear_ownership(catalog: Catalog, attempt: str) -> list[Effect]:
    """The effects after which clients go on at the source. Raises RewindError if this cluster owns the data by now."""
    if not is_attempt_in(ownership(catalog), attempt, HOLDING, UNFENCING):
        raise RewindError("The cut-over has ended otherwise.")
    return [delete_effect(OWNERSHIP, STATE), delete_effect(OWNERSHIP, REVERSE_STATE)]
