"""What tests need beyond Python. As a pytest plugin, it skips a test only if a marker on that test says why.

    @pytest.mark.needs("haproxy", "root")

A test that skips itself while it runs fails, because no list of what a run has left out could be trusted otherwise.

PYTEST_DONT_REWRITE: the kit imports this before pytest does.
"""

import functools
import os
import shutil
import subprocess
from importlib.util import find_spec
from pathlib import Path

import pytest

PROGRAMS = (
    *("caddy", "cc", "certutil", "chromedriver", "curl", "haproxy", "jq", "logrotate", "nginx", "node", "openssl"),
    *("prometheus", "python3.15", "rsync", "setpriv", "weed"),
)
CONSOLE_PACKAGES = Path(__file__).parents[1] / "console/node_modules"


@functools.cache
def _succeeds(*command):
    return shutil.which(command[0]) and not subprocess.run(command, capture_output=True, check=False).returncode


def find_alertmanager():
    return shutil.which("prometheus-alertmanager") or shutil.which("alertmanager")


REQUIREMENTS = {name: (f"the program {name}", functools.partial(shutil.which, name)) for name in PROGRAMS} | {
    "alertmanager": ("the program alertmanager", find_alertmanager),
    "azure": ("the extra `azure`", lambda: find_spec("adlfs")),
    "console packages": ("the console's packages, which `make console` installs", CONSOLE_PACKAGES.exists),
    "gcs": ("the extra `gcs`", lambda: find_spec("gcsfs")),
    "mounts": (
        "permission to mount a file system with `unshare`",
        lambda: _succeeds("unshare", "-rm", "mount", "-t", "tmpfs", "none", "/mnt"),
    ),
    "networks": (
        "ip, and permission to create network namespaces with `unshare`",
        lambda: _succeeds("unshare", "-rnm", "sh", "-c", "ip link add type bridge && mount -B /etc/hosts /etc/hosts"),
    ),
    "npm": ("npm and its registry", lambda: _succeeds("npm", "ping")),
    "rethinkdb": ("RethinkDB's binary, named by the variable RETHINKDB", lambda: os.environ.get("RETHINKDB")),
    "systemd": (
        "systemd, and permission to create namespaces of processes",
        lambda: Path("/lib/systemd/systemd").exists() and _succeeds("unshare", "-mpf", "--mount-proc", "true"),
    ),
    "root": ("root, to act as another user", lambda: os.geteuid() == 0),
}
"""By the name in a marker: what is needed, and whether this machine has it."""


def missing(*names):
    """The reason to skip what needs these, or None."""
    return next((f"needs {what}" for what, is_met in [REQUIREMENTS[name] for name in names] if not is_met()), None)


def is_met_now(reason):
    """Whether a reason that `missing` has once given is outdated."""
    return any(reason == f"needs {what}" and is_met() for what, is_met in REQUIREMENTS.values())


def installed_programs():
    """Identifies the build of each installed program by its size and modification time."""
    paths = filter(None, [*map(shutil.which, (*PROGRAMS, os.environ.get("RETHINKDB", ""))), find_alertmanager()])
    return {path.name: f"{path.stat().st_size} {path.stat().st_mtime_ns}" for path in map(Path, paths)}


def pytest_configure(config):
    config.addinivalue_line("markers", "needs(*names): skipped on a machine without these (tests/requirements.py)")


@pytest.hookimpl(wrapper=True)
def pytest_runtest_setup(item):
    if reason := missing(*(name for mark in item.iter_markers("needs") for name in mark.args)):
        item.add_marker(pytest.mark.skip(reason=reason))
    return (yield)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item):
    return _fail_unless_marked((yield), item)


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report(collector):
    return _fail_unless_marked((yield), collector)


def _fail_unless_marked(report, node):
    if report.skipped and not hasattr(report, "wasxfail"):
        reason = report.longrepr[2].removeprefix("Skipped: ")
        if not any(mark.kwargs.get("reason") == reason for mark in node.iter_markers()):
            report.outcome = "failed"
            report.longrepr = f"Skipped without a marker that has this reason: {reason}. See tests/requirements.py."
    return report
