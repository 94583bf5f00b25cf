"""`rewinddb vault add`: an add that fails leaves no row, wherever it fails."""

import pytest

from rewinddb.cli import vault
from rewinddb.cli.vault import _add_and_probe
from rewinddb.model.errors import ToolFailed


class Jobs:
    """A server's table `vaults`, in which a new vault comes to `state`, or at which something happens."""

    def __init__(self, state="ok", at_look=lambda: None, refusal=""):
        self.kept = {"old": {"id": "old", "name": "main", "state": "ok", "error": None}}
        self._state = state
        self._at_look = at_look
        self._refusal = refusal

    def insert(self, table, row):
        if self._refusal:
            raise ToolFailed(self._refusal)
        self.kept[row["id"]] = {**row, "state": self._state, "error": "why"}

    def named(self, table, name):
        self._at_look()
        return next(row for row in self.kept.values() if row["name"] == name)

    def delete(self, table, key):
        self.kept.pop(key, None)


NEW = {"id": "new", "name": "away"}


def fails(error):
    def fail():
        raise error

    return fail


@pytest.mark.parametrize("state", ["ok", "starting", "paused"])
def test_a_vault_that_works_or_is_still_looked_at_stays(state, monkeypatch):
    monkeypatch.setattr(vault, "PROBE_TIMEOUT_S", 0.0)
    jobs = Jobs(state)
    assert _add_and_probe(jobs, NEW)["state"] == state
    assert set(jobs.kept) == {"old", "new"}


@pytest.mark.parametrize("state", ["refused", "unavailable"])
def test_one_that_cannot_be_used_goes(state):
    jobs = Jobs(state)
    assert _add_and_probe(jobs, NEW)["error"] == "why"
    assert set(jobs.kept) == {"old"}


@pytest.mark.parametrize(
    ("jobs", "error"),
    [
        (Jobs(refusal="`away` exists already in `vaults`."), ToolFailed),
        (Jobs(at_look=fails(ToolFailed("the connection was lost"))), ToolFailed),
        (Jobs(at_look=fails(KeyboardInterrupt())), KeyboardInterrupt),
    ],
    ids=["at the insert", "at a look", "by Ctrl-C"],
)
def test_one_whose_add_is_broken_off_goes(jobs, error):
    with pytest.raises(error):
        _add_and_probe(jobs, NEW)
    assert set(jobs.kept) == {"old"}
