"""A pytest plugin that lists the CPU time of each test file and of the costliest tests, with their child processes.

`--cpu-report N` prints N of each, or all for 0. A child counts for the test in which it is reaped, so a server that a
file shares counts for the file's last test.

PYTEST_DONT_REWRITE: `integration/kit/server_watch.py` imports this before pytest does.
"""

import resource
from collections import Counter

import pytest

_orphans_s = 0.0


def count_orphans(seconds):
    """Adds the CPU time of processes that this one will never reap, such as the workers of a server that it kills."""
    global _orphans_s
    _orphans_s += seconds


def _used_s():
    usages = map(resource.getrusage, (resource.RUSAGE_SELF, resource.RUSAGE_CHILDREN))
    return _orphans_s + sum(usage.ru_utime + usage.ru_stime for usage in usages)


def pytest_addoption(parser):
    parser.addoption("--cpu-report", type=int, metavar="N", help="list the N files and tests that use most CPU time")


def pytest_configure(config):
    if (count := config.getoption("--cpu-report")) is not None:
        config.pluginmanager.register(CpuReport(count))


class CpuReport:
    def __init__(self, count):
        self._count = count or None
        self._started_s = 0.0
        self._files, self._tests = Counter(), Counter()

    def pytest_runtest_logstart(self):
        self._started_s = _used_s()

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(self, call):
        report = yield
        if call.when == "teardown":
            report.cpu_s = _used_s() - self._started_s  # xdist sends a report's attributes to its controller
        return report

    def pytest_runtest_logreport(self, report):
        seconds = getattr(report, "cpu_s", 0.0)
        self._files[report.nodeid.partition("::")[0]] += seconds
        self._tests[report.nodeid] += seconds

    def pytest_terminal_summary(self, terminalreporter):
        for kind, times in (("file", self._files), ("test", self._tests)):
            terminalreporter.write_sep("=", f"CPU seconds by {kind}, of {times.total():.0f} in all")
            for name, seconds in times.most_common(self._count):
                terminalreporter.write_line(f"{seconds:8.2f} {name}")
