"""The GEOMETRY pseudo-type: `{"$reql_type$": "GEOMETRY", "type", "coordinates", "crs"?}`.

Only field names and types are checked here. Coordinates are validated where a geometry is created or used.
"""

from typing import Any

from rewinddb.model.errors import ReqlNonExistenceError, ReqlQueryLogicError
from rewinddb.model.values.datum_types import PTYPE_KEY, expect


def validated(datum: dict[str, Any]) -> dict[str, Any]:
    """Returns `datum`, or raises RethinkDB's errors for missing, extra or mistyped fields."""
    for key in sorted(datum):
        if key == "coordinates":
            expect(datum[key], "ARRAY")
        elif key == "type":
            expect(datum[key], "STRING")
        elif key not in ("crs", PTYPE_KEY):
            raise ReqlQueryLogicError(f"Unrecognized field `{key}` found in geometry object.")
    for key in ("type", "coordinates"):
        if key not in datum:
            raise ReqlNonExistenceError(f"Field `{key}` not found in geometry object.")
    return datum
