"""`rewinddb vault add` leaves no row behind if it fails, at whichever step."""

from types import SimpleNamespace

import pytest

from rewinddb.cli.vault import add_and_probe, started_vaults
from rewinddb.model.errors import ToolFailed

NEW = {"id": "new", "name": "away", "url": "s3://bucket/away"}


class FakeClient:
    """The system table `vaults`, in which a new vault gets `state`."""

    def __init__(self, state="ok", insert_error=None, read_error=None):
        self.vaults = {"old": {"id": "old", "name": "main", "state": "ok", "error": None}}
        self._state = state
        self._insert_error = insert_error
        self._read_error = read_error

    def insert(self, table, row):
        if self._insert_error:
            raise self._insert_error
        self.vaults[row["id"]] = {**row, "state": self._state, "error": "reason"}

    def row_by_name(self, table, name):
        if self._read_error:
            raise self._read_error
        return next(row for row in self.vaults.values() if row["name"] == name)

    def delete(self, table, key):
        self.vaults.pop(key, None)


@pytest.mark.parametrize("state", ["ok", "starting", "paused"])
def test_working_or_unprobed_vault_is_kept(state):
    client = FakeClient(state)
    assert add_and_probe(client, NEW, timeout_s=0)["state"] == state
    assert set(client.vaults) == {"old", "new"}


@pytest.mark.parametrize("state", ["refused", "unavailable"])
def test_unusable_vault_is_removed(state):
    client = FakeClient(state)
    assert add_and_probe(client, NEW)["error"] == "reason"
    assert set(client.vaults) == {"old"}


@pytest.mark.parametrize(
    ("step", "error"),
    [("insert_error", ToolFailed("exists")), ("read_error", ToolFailed("lost")), ("read_error", KeyboardInterrupt())],
)
def test_interrupted_add_is_removed(step, error):
    client = FakeClient(**{step: error})
    with pytest.raises(type(error)):
        add_and_probe(client, NEW)
    assert set(client.vaults) == {"old"}


def test_check_waits_until_archiving_has_started():
    states = iter(["starting", "starting", "unavailable"])
    client = SimpleNamespace(rows=lambda table: [{"state": "ok"}, {"state": next(states)}])
    assert [row["state"] for row in started_vaults(client, None)] == ["ok", "unavailable"]
