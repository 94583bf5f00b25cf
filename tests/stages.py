"""The stages of each test target, which `tests/gate` runs."""

import os
import shlex
import sys
from pathlib import Path
from typing import NamedTuple

CORES = int(os.environ.get("CORES") or os.cpu_count())
PYTHON = (sys.executable, "-m")
PACKAGES = ["integration/app/test_dist.py", "integration/manual/test_site.py"]
DEPLOYED_IN_CI = (
    "integration/history/test_bad_deployment.py",
    "integration/backup/test_table_definition.py",
    "integration/cli/test_hints.py",
    "integration/cli/test_query_command.py",
    "integration/cli/test_tools.py",
    "integration/proxy/test_passwords.py",
    "integration/reql/test_constraints.py",
    "integration/reql/test_resumed_feeds.py",
    "integration/reql/test_schemas.py",
)


class Stage(NamedTuple):
    name: str
    command: tuple[str, ...]
    files: list[str] | None = None  # for pytest. Without them, the command is the only job
    processes: int = 1  # each collects and runs its own share of the files
    variables: dict[str, str] = {}
    reads: tuple[str, ...] = ()  # patterns of the test files and pages that its jobs read without naming them
    needs: tuple[str, ...] = ()

    @property
    def jobs(self):
        return [self.name] if self.files is None else self.files


CONFORMANCE = (*PYTHON, "integration.reql.conformance", "check")
COMMANDS = [
    Stage("lint", ("make", "--no-print-directory", "lint"), reads=("*",)),
    Stage("console", ("bash", ".ci/check-console"), needs=("npm",)),
    Stage("conformance", CONFORMANCE),
]


def _files(top, part=""):
    path = Path(top, part.removeprefix(f"{top}/"))
    return sorted(map(str, [path] if path.is_file() else path.rglob("test_*.py")))


def _unit(name, options, profile, part="", processes=2 * CORES):
    command = (*PYTHON, "pytest", *shlex.split(options))
    return Stage(name, command, _files("tests", part), processes, {"HYPOTHESIS_PROFILE": profile})


def _integration(name, options, files, workers=3 * CORES):
    """These tests mostly wait for servers, so they get more workers than there are cores."""
    common = f"-n {min(workers, 24, len(files))} --dist loadfile --no-loadscope-reorder --cpu-report 40"
    return Stage(name, (*PYTHON, "pytest", *shlex.split(f"{common} {options}")), files)


def test(part):
    return [_unit("unit", "-m 'not slow'", "quick", part, CORES)]


def check(part, seed):
    """What CI runs after `make test`. A part also gets its quick tests, and the console those that CI leaves out."""
    files, slow = _files("integration", part), "" if part else "slow and "
    options = f"--seed {seed} -m '{'' if 'console' in part else 'not extended and '}not release'"
    return [
        *(() if part else COMMANDS),
        _unit("unit", f"-m '{slow}not repeated' --cpu-report 5", "core", part),
        _integration("integration", options, files),
        _integration("deployed", f"{options} --deployed", [one for one in files if one in DEPLOYED_IN_CI], 2 * CORES),
    ]


def test_all(seed):
    files = [file for file in _files("integration") if file not in PACKAGES]
    options = f"--seed {seed} --check-recovery --assert-coverage --rounds 6"
    ordinary = "-m 'not alone and not release'"
    return [
        *COMMANDS,
        Stage("conformance-readers", (*CONFORMANCE, "--readers")),
        Stage("simulation", (*PYTHON, "tests.sim", f"--start={seed}", "--seeds=48", f"--jobs={CORES}")),
        _unit("unit", f"--assert-coverage --cpu-report 5 --hypothesis-seed {seed} --new-seeds {seed - 1}", "random"),
        _integration("integration", f"{options} -m 'not extended and not release'", files),
        _integration("extended", f"{options} -m 'extended and not alone and not release'", files, 2 * CORES),
        _integration("alone", f"{options} -m alone", files, 0),
        _integration("deployed", f"{options} --deployed {ordinary}", files),
        _integration("upgrades", f"{options} -m release --dist worksteal", files, CORES),
        _integration("packages", options, PACKAGES, 0)._replace(reads=("*.md",)),
    ]
