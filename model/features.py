"""The gated features: those that neither RethinkDB nor earlier releases can honor.

Each member reports these names to its cluster, so they must not change. `app/feature_gate` decides when they may be
used.
"""

from __future__ import annotations

from typing import Final

ATOMIC_QUERIES: Final = "atomic queries"
UNIQUE_INDEXES: Final = "unique indexes"
ROW_EXPIRY: Final = "row expiry"
ERASURE: Final = "erasure"
HISTORY_PERMISSION: Final = "the history permission"
SCHEMAS: Final = "schemas"
SWITCHOVER: Final = "demote and promote"

GATED_FEATURES: Final = (ATOMIC_QUERIES, UNIQUE_INDEXES, ROW_EXPIRY, ERASURE, HISTORY_PERMISSION, SCHEMAS, SWITCHOVER)

UNDO_SELECTIONS: Final = "undo by shape, period or field"
UNDO_VALUES: Final = "undo by value"

JOB_FEATURES: Final = (UNDO_SELECTIONS, UNDO_VALUES)
"""Options of jobs, which any member may have to resume. No setting allows them earlier, and cutovers do not matter."""

LOG_STRETCHES: Final = "log stretches"
"""Never refused: changefeed positions name their stretch (`model/stretches`) once all members report it."""

KEPT_TABLES: Final = "kept tables"
"""Never refused: a dropped table keeps its rows (`model/kept_tables`) once all members report it."""
