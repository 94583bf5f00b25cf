"""The catalog that a time-travel query sees."""

from pathlib import Path

import pytest

from rewinddb.model.errors import UnfitArchive
from rewinddb.model.log.effect import Kind
from tests.backup.history_requests import as_json, read_catalog
from tests.backup.random_history import FIELD_B
from tests.backup.scripted_history import HIDDEN, HIDE, RecordingPipe, ScriptedHistory, drop_table, make_table, second


def test_users_and_unfinished_restores_are_hidden(tmp_path: Path) -> None:
    past = ScriptedHistory(tmp_path)
    past.image(1)
    hook, index = (int(Kind.SET_WRITE_HOOK), 2, {"function": [1]}), (int(Kind.CREATE_INDEX), 2, 7, "b", FIELD_B)
    past.write(hook, index, (int(Kind.PUT_SYSTEM), "users", "anna", {"password": "secret"}))
    past.write(HIDE, make_table(8, "0_notes", HIDDEN), (int(Kind.CREATE_INDEX), 8, 9, "b", FIELD_B))
    past.write(drop_table(1))
    [name] = past.ship()
    job = {"vault": past.access, "to": second(3.5), "now_ms": 0, "names": ["shop.notes"]}
    effects = [(Kind.CREATE_DATABASE, "d", "shop"), make_table(1, "orders"), make_table(2, "notes"), hook, index]
    assert read_catalog(job, RecordingPipe()) == {
        "log_index": 3,
        "time_ms": 3000,
        "effects": as_json(effects),
        "has_copies": False,
        "unchanged_since": {"1": 1, "2": 1},
    }
    past.damage(name)
    with pytest.raises(UnfitArchive, match="`--to index:1`"):
        read_catalog({**job, "to": "latest"}, RecordingPipe())
