"""The stored result of a job. As a pytest plugin, this module stores that of each test file as soon as it is known."""

from collections import Counter, defaultdict
from pathlib import Path

import msgspec
import pytest

from tests.gate.inputs import is_any_touched


class Result(msgspec.Struct):
    is_finished: bool = False
    passed: list[str] = []
    failed: list[str] = []
    details: list[str] = []  # of each failure, since pytest prints them only if it reaches its end
    skipped: list[str] = []  # the reason of each skipped test
    asserts: set[tuple[str, int]] = set()  # the file and line of each executed assertion
    programs: dict[str, str] = {}
    cpu_s: float = 0.0

    @classmethod
    def load(cls, path):
        return msgspec.json.decode(path.read_bytes(), type=cls) if path.exists() else None

    def save(self, path):
        path.parent.mkdir(parents=True, exist_ok=True)
        path.with_suffix(".new").write_bytes(msgspec.json.encode(self))
        path.with_suffix(".new").replace(path)


def pytest_addoption(parser):
    parser.addoption("--jobs-file", help="JSON with the path of each test file's result, the programs and the inputs")


def pytest_configure(config):
    if not hasattr(config, "workerinput"):
        config.pluginmanager.register(Recorder(*msgspec.json.decode(Path(config.option.jobs_file).read_bytes())))


class Recorder:
    def __init__(self, paths, programs, shared_inputs, own_inputs):
        self._shared_inputs, self._own_inputs = shared_inputs, own_inputs
        self._paths, self._results, self._remaining = paths, defaultdict(lambda: Result(programs=programs)), None

    def pytest_collectreport(self, report):
        for file in self._paths if report.failed else ():
            if Path(file).is_relative_to(_file_of(report.nodeid)):
                self._results[file].failed.append(f"{file} cannot be collected")

    def pytest_collection_finish(self, session):
        self._remaining = Counter(_file_of(item.nodeid) for item in session.items)

    @pytest.hookimpl(optionalhook=True)
    def pytest_xdist_node_collection_finished(self, ids):
        if self._remaining is None:
            self._remaining = Counter(map(_file_of, ids))

    def pytest_runtest_logstart(self, nodeid):
        if _file_of(nodeid) not in self._results:
            self._save(_file_of(nodeid))  # so that a crash can be attributed to this file

    def pytest_runtest_logreport(self, report):
        file = _file_of(report.nodeid)
        result = self._results[file]
        if report.failed:
            result.failed.append(report.nodeid)
            result.details.append(report.longreprtext)
        elif report.skipped and not hasattr(report, "wasxfail"):
            result.skipped.append(report.longrepr[2].removeprefix("Skipped: "))
        elif report.when == "call":
            result.passed.append(report.nodeid)
        result.cpu_s += getattr(report, "cpu_s", 0.0)
        result.asserts.update(map(tuple, getattr(report, "asserts", ())))
        self._remaining[file] -= report.when == "teardown"
        if report.failed or not self._remaining[file]:
            self._save(file)

    def pytest_sessionfinish(self, exitstatus):
        """A file without selected tests has passed only if pytest was neither interrupted nor misused."""
        has_run = exitstatus in (pytest.ExitCode.OK, pytest.ExitCode.TESTS_FAILED, pytest.ExitCode.NO_TESTS_COLLECTED)
        for file in self._paths if has_run and self._remaining is not None else ():
            if not self._remaining[file]:
                self._save(file)

    def _save(self, file):
        """The check is here, and not only in the runner, because a killed run keeps what has been saved."""
        if is_any_touched(self._shared_inputs) or is_any_touched(self._own_inputs.get(file, {})):
            Path(self._paths[file]).unlink(missing_ok=True)
            return
        self._results[file].is_finished = not self._remaining[file]
        self._results[file].save(Path(self._paths[file]))


def _file_of(nodeid):
    return nodeid.partition("::")[0]
