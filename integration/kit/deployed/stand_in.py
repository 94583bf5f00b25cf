"""A pytest plugin: with `--deployed`, the fixtures `server` and `start` provide a deployment in place of one server.

The tests themselves do not change, so each failure is a difference between the two. Tests that use neither fixture are
deselected. A test that needs more than a driver or the command line fails, unless it opts out. A different answer is no
reason for that: it is a bug.

    @pytest.mark.not_deployed("it stops its server")
"""

import json
import os
import tempfile
from pathlib import Path

import pytest
from rethinkdb import r

from integration.kit import raw_driver
from integration.kit.deployed.deployment import Deployment
from integration.kit.deployed.site import sitecustomize
from rewinddb.app.server_process import COMMAND, ServerProcess
from rewinddb.dump.driver_client import get_socket

CLUSTER_WIDE_FLAGS = {"--cache-bytes", "--config", "--log-level", "--readers", "--no-http"}
PROCESS_ATTRIBUTES = {"data_dir", "environment", "kill", "lines", "pid", "stop", "wait"}


def pytest_addoption(parser):
    parser.addoption("--deployed", action="store_true", help="run the tests of one server on a deployment")


def pytest_configure(config):
    config.addinivalue_line("markers", "not_deployed(reason): `--deployed` leaves this test of one server out")
    config.addinivalue_line("markers", "own_vaults: the test adds its own vaults, so its deployment starts without one")
    if config.getoption("--deployed"):
        logins = tempfile.TemporaryDirectory(prefix="logins-")
        config.add_cleanup(logins.cleanup)
        os.environ["DEPLOYED_LOGINS"] = logins.name
        os.environ["PYTHONPATH"] = str(Path(sitecustomize.__file__).parent)
        os.environ["NODE_OPTIONS"] = f'--require "{Path(sitecustomize.__file__).with_name("logins.js")}"'
        sitecustomize.supply_logins(logins.name)
        raw_driver.log_in = _socket_of_a_driver


def _socket_of_a_driver(port):
    sock = get_socket(r.connect("127.0.0.1", port))
    sock.settimeout(None)
    return sock


def share_login(port, other_port):
    """Declares that `other_port` leads to the server on `port`, as that of a test's own proxy does."""
    if (directory := os.environ.get("DEPLOYED_LOGINS")) and Path(directory, str(port)).exists():
        Path(directory, str(other_port)).symlink_to(str(port))


def pytest_collection_modifyitems(config, items):
    others = {item for item in items if _opts_out(item) or {"shared_servers", "start"}.isdisjoint(item.fixturenames)}
    if config.getoption("--deployed"):
        config.hook.pytest_deselected(items=list(others))
        items[:] = [item for item in items if item not in others]


def _opts_out(item):
    marker = item.get_closest_marker("not_deployed")
    if marker and not any(marker.args):
        raise pytest.UsageError(f"{item.nodeid}: `not_deployed` needs a reason.")
    return bool(marker)


def _fail_unmarked(reason):
    pytest.fail(f"The test cannot run on the deployment: {reason}. Say so with `@pytest.mark.not_deployed(REASON)`.")


def start_server(request, data_dir, *flags, **options):
    """Starts the server that a test asks for. Returns it, and the function that ends it.

    A server on a directory that the test has prepared, for example by a restore, is always a single one.
    """
    if not request.config.getoption("--deployed") or data_dir.exists():
        server = ServerProcess(data_dir, *flags, **options)
        return server, server.kill
    options = {name: value for name, value in options.items() if value is not COMMAND}
    if own := {*options, *(flag for flag in flags if flag.startswith("--"))} - CLUSTER_WIDE_FLAGS:
        _fail_unmarked(f"it starts its server with {', '.join(sorted(own))}")
    has_vault = not request.node.get_closest_marker("own_vaults")
    stand_in = StandIn(Deployment(data_dir, *flags, is_proxied=False), has_vault)
    return stand_in, stand_in.close


class StandIn:
    """What a client sees of a `ServerProcess`, for a deployment."""

    def __init__(self, deployment, has_vault):
        self._deployment, self._login_files = deployment, []
        try:
            self.port = deployment.deploy(has_vault).balancer.port
        except BaseException:
            deployment.close()
            raise
        for port in (self.port, *deployment.branch_ports(), *(member.driver_port for member in deployment.members)):
            self._login_files.append(Path(os.environ["DEPLOYED_LOGINS"], str(port)))
            self._login_files[-1].write_text(json.dumps(deployment.login))

    @property
    def is_running(self):
        return all(member.is_up for member in self._deployment.members)

    @property
    def output(self):
        return self._deployment.output()

    def connect(self, **options):
        return r.connect("127.0.0.1", self.port, **options)

    def close(self):
        self._deployment.close()
        for file in self._login_files:
            file.unlink(missing_ok=True)

    def __enter__(self):
        _fail_unmarked("it kills its server at the end of a block")

    def __exit__(self, *error):
        self.close()

    def __getattr__(self, name):
        if name in PROCESS_ATTRIBUTES:
            _fail_unmarked(f"it uses `{name}` of its server's process")
        raise AttributeError(name)
