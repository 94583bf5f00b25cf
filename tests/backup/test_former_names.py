"""Programs that were written for released versions import modules where they were then."""

import sys
from importlib import import_module

import pytest

from rewinddb.backup.former_names import FormerNames, install
from rewinddb.backup.past import restore_plan
from rewinddb.backup.vaults import access, sealing


@pytest.mark.parametrize(("name", "module"), [("access", access), ("sealing", sealing), ("restore", restore_plan)])
def test_a_module_is_the_same_one_under_its_former_name(name, module):
    present = module.__spec__.name
    assert import_module(f"rewinddb.backup.{name}") is module
    assert module.__spec__.name == module.__name__ == present


def test_other_names_are_not_found():
    with pytest.raises(ModuleNotFoundError):
        import_module("rewinddb.backup.no_such_module")


def test_only_modules_of_this_package_are_looked_for():
    for name in ("rewinddb.access", "rewinddb.backup.past.access", "rewinddb.server.restore"):
        with pytest.raises(ModuleNotFoundError):
            import_module(name)


def test_former_names_are_asked_for_last(monkeypatch):
    """A module that has such a name today is not hidden by one that had it."""
    monkeypatch.setattr(sys, "meta_path", [finder for finder in sys.meta_path if not isinstance(finder, FormerNames)])
    install()
    assert isinstance(sys.meta_path[-1], FormerNames)
