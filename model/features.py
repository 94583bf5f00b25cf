"""The features that RethinkDB or the previous release lacks, as errors name them. See `app/feature_gate`."""

from typing import Final

ATOMIC_QUERIES: Final = "atomic queries"
UNIQUE_INDEXES: Final = "unique indexes"
ROW_EXPIRY: Final = "row expiry"
ERASURE: Final = "erasure"
HISTORY_PERMISSION: Final = "the history permission"
SCHEMAS: Final = "schemas"
SWITCHOVER: Final = "demote and promote"
TAGS: Final = "tags"
WHERE: Final = "where"
IDEMPOTENCY_KEYS: Final = "idempotency_key"

NEW_FEATURES: Final = (TAGS, WHERE, IDEMPOTENCY_KEYS)
"""Those that the previous release lacks. Some are also fields of jobs. They do not endanger a cutover's rollback."""
