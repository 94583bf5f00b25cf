"""The features that RethinkDB or the previous release lacks, as errors name them. See `app/feature_gate`."""

from typing import Final

ATOMIC_QUERIES: Final = "atomic queries"
UNIQUE_INDEXES: Final = "unique indexes"
ROW_EXPIRY: Final = "row expiry"
ERASURE: Final = "erasure"
HISTORY_PERMISSION: Final = "the history permission"
SCHEMAS: Final = "schemas"
SWITCHOVER: Final = "demote and promote"
IDEMPOTENCY_KEYS: Final = "idempotency_key"

NEW_FEATURES: Final = (IDEMPOTENCY_KEYS,)
"""Those that the previous release lacks. They do not endanger a cutover's rollback."""
