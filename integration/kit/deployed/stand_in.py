"""A pytest plugin: with `--deployed`, the fixtures `server` and `start` provide a deployment in place of one server.

The tests themselves do not change, so each failure is a difference between the two. Tests that use neither fixture are
deselected. A test is skipped as soon as it needs more than a driver or the command line, or if `opt_outs` lists it.
"""

import json
import os
import tempfile
from pathlib import Path

import pytest
from rethinkdb import r

from integration.kit import raw_driver
from integration.kit.deployed.deployment import Deployment
from integration.kit.deployed.opt_outs import has_own_vault, opt_out_reason
from integration.kit.deployed.site import sitecustomize
from rewinddb.app.server_process import COMMAND, ServerProcess
from rewinddb.dump.driver_client import get_socket

CLUSTER_WIDE_FLAGS = {"--cache-bytes", "--config", "--log-level", "--readers", "--no-http"}
PROCESS_ATTRIBUTES = {"data_dir", "environment", "kill", "lines", "pid", "stop", "wait"}


def pytest_addoption(parser):
    parser.addoption("--deployed", action="store_true", help="run the tests of one server on a deployment")


def pytest_configure(config):
    if config.getoption("--deployed"):
        logins = tempfile.TemporaryDirectory(prefix="logins-")
        config.add_cleanup(logins.cleanup)
        os.environ["DEPLOYED_LOGINS"] = logins.name
        os.environ["PYTHONPATH"] = str(Path(sitecustomize.__file__).parent)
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
    if config.getoption("--deployed"):
        others = {item for item in items if {"shared_servers", "start"}.isdisjoint(item.fixturenames)}
        config.hook.pytest_deselected(items=list(others))
        items[:] = [item for item in items if item not in others]
        for item in items:
            if reason := opt_out_reason(item):
                item.add_marker(pytest.mark.skip(f"not on the deployment: {reason}"))


def start_server(request, data_dir, *flags, **options):
    """Starts the server that a test asks for. Returns it, and the function that ends it.

    A server on a directory that the test has prepared, for example by a restore, is always a single one.
    """
    if not request.config.getoption("--deployed") or data_dir.exists():
        server = ServerProcess(data_dir, *flags, **options)
        return server, server.kill
    options = {name: value for name, value in options.items() if value is not COMMAND}
    if own := {*options, *(flag for flag in flags if flag.startswith("--"))} - CLUSTER_WIDE_FLAGS:
        pytest.skip(f"not on the deployment: it starts its server with {', '.join(sorted(own))}")
    stand_in = StandIn(Deployment(data_dir, *flags, is_proxied=False), has_vault=not has_own_vault(request.node))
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
        pytest.skip("not on the deployment: it kills its server at the end of a block")

    def __exit__(self, *error):
        self.close()

    def __getattr__(self, name):
        if name in PROCESS_ATTRIBUTES:
            pytest.skip(f"not on the deployment: it uses `{name}` of its server's process")
        raise AttributeError(name)
