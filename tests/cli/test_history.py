"""The text output of `rewinddb history`."""

from contextlib import nullcontext
from types import SimpleNamespace

from click.testing import CliRunner

from rewinddb.cli import history


def test_each_version_lists_its_changed_fields(monkeypatch):
    rows = [{"id": 1, "a": {"b": 1, "c": 2}, "x": 0}, {"id": 1, "a": {"b": 5, "c": 2}, "y": None}, None, {"id": 1}]
    common = {"time": "T", "change": "changed", "table": "d.t", "query": None, "gap": False}
    versions = [{"log_index": at, "row": row, **common} for at, row in enumerate(rows)]
    result = {"table": "d.t", "known_since_log_index": 0, "known_since": None, "versions": versions}
    client = SimpleNamespace(search=lambda table, key, quiet: result)
    monkeypatch.setattr(history, "AdminClient", lambda server: nullcontext(client))
    output = CliRunner().invoke(history.history, ["d.t", "1"], catch_exceptions=False).output
    fields = [line.strip() for line in output.splitlines() if "->" in line]
    assert fields == ["a.b: 1 -> 5", "x: 0 -> (missing)", "y: (missing) -> null"]
