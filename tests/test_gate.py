"""The gate on a small project of its own: what it runs again, and when it passes."""

import shutil
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from tests.gate.inputs import Tree

pytestmark = pytest.mark.slow

GATE = """
import glob, sys
from tests import stages
from tests.gate.__main__ import main
command = (*stages.PYTHON, "pytest", "-ptests.requirements", "-ptests.assert_coverage", "--assert-coverage")
stages.test_all = lambda seed: [
    stages.Stage("command", ("sh", "-c", "echo command >> ran; test ! -e broken")),
    stages.Stage("files", (*command, *sys.argv[1:]), sorted(glob.glob("test_*.py"))),
]
sys.exit(not main("test-all", "", 1))
"""
TEST = """
import os, pathlib, pytest
{marker}
def test_it():
    with open("ran", "a") as file:
        file.write("{name} ")
    {body}
"""


@pytest.fixture(autouse=True)
def _project(tmp_path, tmp_path_factory, monkeypatch):
    # When pytest exits, it deletes the temporary files of earlier runs. Those of the real suite take minutes.
    monkeypatch.setenv("TMPDIR", str(tmp_path_factory.mktemp("temporary")))
    monkeypatch.setenv("PYTHONPATH", str(Path(__file__).parents[1]))
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")
    monkeypatch.chdir(tmp_path)
    subprocess.run(["git", "init", "-q"], check=True)
    Path(".gitignore").write_text("build\nran\nbroken\n__pycache__\n")


def write_test(name, body="assert True", marker=""):
    Path(f"test_{name}.py").write_text(TEST.format(name=name, body=body, marker=marker))


def gate(*options, shows=""):
    """Returns the exit code, and the jobs that ran."""
    Path("ran").write_text("")
    command = [sys.executable, "-c", GATE, *options]
    done = subprocess.run(command, capture_output=True, text=True, check=False, start_new_session=True)
    assert shows in done.stdout and not done.stderr, done.stdout + done.stderr
    return done.returncode, set(Path("ran").read_text().split())


@pytest.mark.parametrize("options", [(), ("-pxdist", "-n1")])
def test_killed_gate_continues(options):
    write_test("a")
    has_result = "any(b'::test_it' in one.read_bytes() for one in pathlib.Path('build').rglob('*.json'))"
    write_test("b", f"while 'command' in open('ran').read(): {has_result} and os.killpg(0, 9)")
    write_test("c")
    assert gate(*options) == (-signal.SIGKILL, {"command", "a", "b"})
    assert gate(*options, shows="4 passed, 0 failed") == (0, {"b", "c"})
    assert gate(*options) == (0, set())


def test_failures_stay_until_their_inputs_change():
    write_test("a", "assert not os.path.exists('broken')")
    write_test("crash", "os._exit(0)")
    write_test("invalid", "(")
    write_test("skip", "pytest.skip('no time')")
    write_test("z")
    Path("broken").touch()
    assert gate(shows="1 passed, 5 failed") == (1, {"command", "a", "crash", "skip", "z"})
    Path("broken").unlink()
    assert gate(shows="FAILED files: test_a.py::test_it") == (1, set())
    for name in ("crash", "invalid", "skip"):
        write_test(name)
    assert gate(shows="4 passed, 2 failed") == (1, {"crash", "invalid", "skip"})
    Path("source.py").touch()
    assert gate() == (0, {"command", "a", "crash", "invalid", "skip", "z"})


def test_edit_that_is_taken_back_during_the_run_leaves_no_result():
    Path("product.txt").write_text("broken")
    write_test("a", "pathlib.Path('product.txt').write_text('sound')")
    write_test("b", "assert pathlib.Path('product.txt').read_text() == 'sound'")
    write_test("c", "pathlib.Path('product.txt').write_text('broken')")
    assert gate(shows="test_b.py has no result") == (1, {"command", "a", "b", "c"})


def test_failure_of_a_file_that_is_edited_during_the_run_fails_no_other():
    write_test("a")
    write_test("b", "assert not pathlib.Path('page.md').write_text('edited')")
    Path("page.md").write_text("")
    assert gate(shows="2 passed, 1 failed") == (1, {"command", "a", "b"})


def test_job_may_run_in_another_directory():
    write_test("a", "os.chdir('build')")
    assert gate(shows="2 passed, 0 failed") == (0, {"command", "a"})


def test_selection_from_the_environment_is_refused_and_the_summary_names_the_tree(monkeypatch):
    write_test("a")
    assert gate(shows="uncommitted: .gitignore, test_a.py. Stages: all.")[0] == 0
    monkeypatch.setenv("PYTEST_ADDOPTS", "-k nothing")
    done = subprocess.run([sys.executable, "-c", GATE], capture_output=True, text=True, check=False)
    assert done.returncode == 1 and "PYTEST_ADDOPTS" in done.stderr


def test_job_without_a_result_does_not_pass():
    write_test("a", "pathlib.Path('page.md').write_text('edited')")
    assert gate("--no-such-option", shows="test_a.py has no result") == (1, {"command"})
    assert gate(shows="edited during the run") == (1, {"a"})


def test_missing_program_is_named_and_its_tests_run_once_it_is_there(monkeypatch):
    programs = Path("build/bin").absolute()
    programs.mkdir(parents=True)
    for name in ("git", "sh"):
        (programs / name).symlink_to(shutil.which(name))
    monkeypatch.setenv("PATH", str(programs))
    write_test("a", marker="@pytest.mark.needs('haproxy')")
    write_test("b")
    assert gate(shows="INCOMPLETE [1] needs the program haproxy") == (1, {"command", "b"})
    (programs / "haproxy").touch(0o755)
    assert gate() == (0, {"a"})
    (programs / "haproxy").write_text("another version")
    assert gate() == (0, {"a"})


def test_assertion_that_never_executes_fails():
    write_test("a", "for row in []: assert row")
    assert gate(shows="never executed: test_a.py:7: assert row")[0] == 1


def test_edit_changes_the_keys_of_its_readers_and_keeps_the_seed():
    files = {
        "test_a.py": "import kit",
        "test_b.py": "from test_a import kit",
        "test_c.py": "glob('*.md')",
        "kit.py": "read('docs/one.md')",
        "docs/one.md": "",
        "docs/two.md": "",
    }
    Path("docs").mkdir()
    for name, text in files.items():
        Path(name).write_text(text)
    for name, readers in zip(files, ["ab", "b", "c", "abc", "abc", "c"], strict=True):
        before = Tree()
        Path(name).write_text(f"{files[name]}\n# edited")
        after = Tree()
        assert "".join(n for n in "abc" if before.key(f"test_{n}.py") != after.key(f"test_{n}.py")) == readers
        assert (before.seed == after.seed) is (name != "kit.py")
