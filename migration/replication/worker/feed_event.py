"""One event of a changefeed as the driver hands it over, its rows left as text."""

from __future__ import annotations

from typing import Final

import msgspec

_NULL: Final = msgspec.Raw(b"null")


class RawFeedEvent(msgspec.Struct):
    """A change or an initial value; or a state, or what went wrong with the feed."""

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
