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

NEW_FEATURES: Final = (TAGS, WHERE)
"""Those that the previous release lacks. Each is also a field of jobs. They do not endanger a cutover's rollback."""
