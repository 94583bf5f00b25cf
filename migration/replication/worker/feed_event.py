"""Decodes a changefeed event, leaving its rows as JSON text."""

from __future__ import annotations

from typing import Final

import msgspec

_NULL: Final = msgspec.Raw(b"null")


class RawFeedEvent(msgspec.Struct):
    """A change, an initial value, a state notification or an error."""

    old_val: msgspec.Raw = _NULL
    new_val: msgspec.Raw = _NULL
    state: str = ""
    error: str = ""

    @property
    def old(self) -> bytes | None:
        return None if self.old_val == _NULL else bytes(self.old_val)

    @property
    def new(self) -> bytes | None:
        return None if self.new_val == _NULL else bytes(self.new_val)


decode_event: Final = msgspec.json.Decoder(RawFeedEvent).decode
