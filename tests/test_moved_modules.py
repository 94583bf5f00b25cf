"""Programs written for released versions import modules by their former paths."""

import subprocess
import sys
from importlib import import_module
from importlib.util import find_spec

import pytest

from rewinddb.moved_modules import aliases


@pytest.mark.parametrize(
    "former",
    [
        "rewinddb.backup.vault",
        "rewinddb.backup.archives.tar_input",
        "rewinddb.os_calls",
        "rewinddb.proxy.reql.terms.math",
        "rewinddb.server.commands.main",
        "rewinddb.server.monitoring.log_output",
    ],
)
def test_former_path_gives_the_current_module(former):
    module = import_module(former)
    assert module is import_module(aliases()[former])
    assert module.__spec__.name == module.__name__ == aliases()[former]


def test_module_can_be_imported_from_its_former_package():
    from rewinddb.proxy.reql import compiler

    assert compiler is import_module("rewinddb.reql.compilation.compiler")


@pytest.mark.slow
def test_every_alias_leads_to_a_module_and_is_not_hidden_by_one():
    assert [current for current in aliases().values() if find_spec(current) is None] == []
    assert [former for former in aliases() if import_module(former).__spec__.name == former and is_file(former)] == []


@pytest.mark.slow
def test_python_m_runs_a_former_path():
    former, current = (
        subprocess.run([sys.executable, "-m", f"rewinddb.{name}"], capture_output=True, text=True, check=True)
        for name in ("server.commands.compatibility", "cli.compatibility")
    )
    assert (former.stdout, former.stderr) == (current.stdout, "")
    assert "get_all" in former.stdout


def is_file(name):
    return import_module(name).__spec__.has_location


@pytest.mark.parametrize("name", ["rewinddb.backup.no_such_module", "rewinddb.proxy.reql.no_such_module"])
def test_unknown_path_is_not_found(name):
    with pytest.raises(ModuleNotFoundError):
        import_module(name)
