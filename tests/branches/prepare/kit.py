"""Builds a branch as its worker does."""

import json

from rethinkdb.ast import ReQLEncoder


class Pipe:
    """Ignores progress reports."""

    def step(self, what, done, total):
        assert done <= total


def build(query):
    return json.loads(ReQLEncoder().encode(query))
