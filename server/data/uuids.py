"""Generates random version 4 UUIDs (RFC 9562) for rows without a primary key.

They are unpredictable. System randomness is fetched in batches, because a system call and the checks of `uuid.UUID`
would cost more than the rest of an insert's logic.
"""

from __future__ import annotations

import os
from typing import Final

_BATCH_SIZE: Final = 128
_UUID_BYTES: Final = 16
_VARIANTS: Final = "89ab"


class RandomUuids:
    """A UUID generator. Not thread-safe."""

    def __init__(self) -> None:
        self._digits = ""
        self._at = 0

    def new(self) -> str:
        """A new UUID in its standard text form."""
        at = self._at
        if at == len(self._digits):
            self._digits = os.urandom(_BATCH_SIZE * _UUID_BYTES).hex()
            at = 0
        digits = self._digits[at : at + 32]
        self._at = at + 32
        variant = _VARIANTS[int(digits[16], 16) & 3]
        return f"{digits[:8]}-{digits[8:12]}-4{digits[13:16]}-{variant}{digits[17:20]}-{digits[20:]}"
