"""The features that RethinkDB cannot honor, as errors name them. `app/feature_gate` decides when they may be used."""

from __future__ import annotations

from typing import Final

ATOMIC_QUERIES: Final = "atomic queries"
UNIQUE_INDEXES: Final = "unique indexes"
ROW_EXPIRY: Final = "row expiry"
ERASURE: Final = "erasure"
HISTORY_PERMISSION: Final = "the history permission"
SCHEMAS: Final = "schemas"
SWITCHOVER: Final = "demote and promote"
