"""Makes tables and databases read-only for all but one fiber.

The check runs wherever effects enter the log, whether they come from a query, a job or a system table.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any

from rewinddb.model.effect import Effect
from rewinddb.model.errors import ReqlOpFailedError


class WriteRestrictions:
    """The current write restrictions.

    Attributes:
        reasons: The error message, by table ID or database UUID.
        exempt_fiber: The fiber that is exempt.
    """

    def __init__(self) -> None:
        self.reasons: Mapping[int | str, str] = {}
        self.exempt_fiber: Any = None

    def check(self, effects: Iterable[Effect], fiber: Any) -> None:
        """Raises ReqlOpFailedError if the fiber may not make these changes."""
        if self.exempt_fiber is not None and fiber is self.exempt_fiber:
            return
        for effect in effects:
            reason = self.reasons.get(effect[1])
            if reason is not None:
                raise ReqlOpFailedError(reason)
