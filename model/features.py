"""The gated features: those that neither RethinkDB nor earlier releases can honor.

Each member reports these names to its cluster, so they must not change. `app/feature_gate` decides when they may be
used.
"""

from __future__ import annotations

from typing import Final

ATOMIC_QUERIES: Final = "atomic queries"

GATED_FEATURES: Final = (ATOMIC_QUERIES,)
