"""Repairs the batches in which RethinkDB sent text that is not UTF-8 (see `model.rethinkdb.surrogates`)."""

import json
from collections.abc import Callable
from typing import Any

from rewinddb.model.errors import ToolFailed, UnfitArchive


class InvalidText(ToolFailed):
    """A row has text that is not UTF-8, and that cannot be replaced."""


def repair_batch(table: str, repair: Callable[[Any], Any], texts: list[bytes]) -> list[bytes]:
    """Passes the value of each JSON text that has surrogates through `repair`. Raises InvalidText."""
    hint = "Correct or delete that row at the source, or leave the table out."
    try:
        return [_repair_text(text, repair) for text in texts]
    except UnicodeDecodeError as error:
        near = error.object[max(error.start - 20, 0) : error.end + 20]
        raise InvalidText(f"A row of {table} has text that is not UTF-8, near {near!r}.", hint) from error
    except UnfitArchive as error:
        raise InvalidText(f"Cannot copy {table}. {error.message}", hint) from error


def _repair_text(text: bytes, repair: Callable[[Any], Any]) -> bytes:
    try:
        text.decode()
    except UnicodeDecodeError:
        value = repair(json.loads(text.decode(errors="surrogatepass")))
        return json.dumps(value, ensure_ascii=False, separators=(",", ":")).encode()
    return text
