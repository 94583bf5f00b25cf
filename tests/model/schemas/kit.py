"""Compiles row schemas."""

import json

from rewinddb.model.schemas.row_schema import RowSchema

TIME = {"$reql_type$": "TIME", "epoch_time": 1, "timezone": "+00:00"}


def compiled(schema):
    return RowSchema(json.dumps(schema))
