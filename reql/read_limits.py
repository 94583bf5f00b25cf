"""Checks of batch options and group counts, shared by the terms that read whole streams."""

from __future__ import annotations

from rewinddb.model.errors import ReqlResourceLimitError
from rewinddb.reql.env import Env


def check_batch_options(env: Env) -> None:
    """Raises any error in the batch options as an error of the term that reads the stream."""
    if env.batch_error is not None:
        env.batch_error.path = None
        raise env.batch_error


def check_group_count(env: Env, count: int) -> None:
    """Enforces the array limit on groups that RethinkDB gathers in one place, including its off-by-one."""
    if count >= env.array_limit:
        raise ReqlResourceLimitError(f"Too many groups (> {env.array_limit}).", ())
