"""A feature is imported once, in a thread, and a failure says what to do."""

from importlib import import_module

import pytest
from twisted.internet.defer import Deferred, ensureDeferred, execute

from rewinddb.model.errors import RewindError
from rewinddb.operating_system import late_imports
from rewinddb.operating_system.late_imports import LateImport


def outcome(feature):
    found = []
    ensureDeferred(feature.load()).addCallbacks(found.append, lambda failure: found.append(failure.value))
    return found[0]


@pytest.fixture
def reinstall(monkeypatch, tmp_path):
    (new_file := tmp_path / "late_imports.py").touch()
    return lambda: monkeypatch.setattr(late_imports, "__file__", str(new_file))


def test_loaded_feature_survives_a_reinstallation(reinstall):
    threads = []
    feature = LateImport("undo", lambda: import_module("json"), lambda call: threads.append(call) or execute(call))
    assert outcome(feature).__name__ == "json"
    reinstall()
    assert (outcome(feature).__name__, len(threads)) == ("json", 1)


def test_concurrent_loads_get_the_same_objects():
    threads = [Deferred(), Deferred()]
    unused, found = threads.copy(), []
    feature = LateImport("restores", object, lambda call: unused.pop())
    for _ in threads:
        ensureDeferred(feature.load()).addCallback(found.append)
    for thread in threads:
        thread.callback(object())
    assert found == [feature.loaded, feature.loaded]


def test_no_feature_is_loaded_from_another_installation(reinstall):
    reinstall()
    error = outcome(LateImport("undo", lambda: pytest.fail("it has imported the feature"), execute))
    assert isinstance(error, RewindError) and "undo, because RewindDB was reinstalled" in error.message


def test_failed_import_names_its_cause_and_is_tried_again():
    names = ["json", "no_such_package"]
    feature = LateImport("undo", lambda: import_module(names.pop()), execute)
    error = outcome(feature)
    assert isinstance(error, RewindError) and "no_such_package" in error.message and "restart" in error.hint
    assert outcome(feature).__name__ == "json"
