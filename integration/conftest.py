"""Fixtures that start server processes on free ports, each with its own directory, and stop them afterwards."""

import os
import random
import signal
import time
from contextlib import closing
from pathlib import Path

import pytest
from rethinkdb import r
from xdist.scheduler import LoadFileScheduling

from integration import DEADLINE_S
from integration.kit.aging import OLD_ROWS, OLD_TABLE, AgingCluster
from integration.kit.clusters import branch_port_flags
from integration.kit.console import browser, page, people  # noqa: F401  (fixtures
from integration.kit.deployed import stand_in
from integration.kit.deployed.deployment import Deployment
from integration.kit.forking.servers import FORKED_SERVERS, ForkedServers
from integration.kit.readers import BY_READERS
from integration.kit.replication import impatient, source, there  # noqa: F401  (fixtures
from integration.kit.server_watch import pytest_runtest_teardown, watch_servers  # noqa: F401  (a hook and a fixture
from integration.kit.upstream import behind, front  # noqa: F401  (fixtures
from integration.suites import is_extended, is_left_to_upgrades, needs_real_starts, needs_slow_restarts, starts_first
from rewinddb.app.server_process import COMMAND
from tests.cloud_lookups import disable_cloud_lookups


@pytest.hookimpl(tryfirst=True)  # before `-m` selects
def pytest_collection_modifyitems(config, items):
    for item in items:
        if config.getoption("--timeout") is None:  # a marker would override the option
            item.add_marker(pytest.mark.timeout(4 * DEADLINE_S))
        if is_extended(item):
            item.add_marker(pytest.mark.extended)
        if is_left_to_upgrades(item):
            item.add_marker(pytest.mark.release)
    items.sort(key=starts_first, reverse=True)
    if config.getoption("--by-readers"):
        own = [item for item in items if item.get_closest_marker("own_placement")]
        config.hook.pytest_deselected(items=own)
        items[:] = [item for item in items if item not in own]


@pytest.hookimpl(tryfirst=True)  # before fixtures start servers
def pytest_runtest_setup(item):
    forked = item.config.stash[FORKED_SERVERS]
    forked.is_enabled = not (item.config.getoption("--real-starts") or needs_real_starts(item))
    forked.restart_delays = random.Random(item.config.getoption("--seed") or 1) if needs_slow_restarts(item) else None


@pytest.hookimpl(tryfirst=True)
def pytest_pyfunc_call(pyfuncitem):
    """Calls the test directly. pytest-twisted would call it inside its reactor, where no other event loop can run."""
    return pyfuncitem.config.pluginmanager.get_plugin("python").pytest_pyfunc_call(pyfuncitem)


class FileScheduling(LoadFileScheduling):
    """Keeps a file's tests on one worker, since they may share servers. Stateful tests and guides share none."""

    def _split_scope(self, nodeid):
        is_separate = nodeid.startswith(("integration/backup/stateful/", "integration/manual/test_guides.py::"))
        return nodeid if is_separate else super()._split_scope(nodeid)


@pytest.hookimpl(optionalhook=True)
def pytest_xdist_make_scheduler(config, log):
    return FileScheduling(config, log) if config.getvalue("dist") == "loadfile" else None


def pytest_configure(config):
    os.environ["TZ"] = "UTC"  # commands print local times
    time.tzset()
    disable_cloud_lookups()
    config.stash[FORKED_SERVERS] = forked = ForkedServers()
    config.add_cleanup(forked.close)
    for number, usual in ((signal.SIGINT, signal.default_int_handler), (signal.SIGHUP, signal.SIG_DFL)):
        if signal.getsignal(number) is signal.SIG_IGN:  # by a shell's `&` or nohup; children would inherit that
            signal.signal(number, usual)
    if config.getoption("--by-readers"):
        os.environ["PYTHONPATH"] = str(Path(__file__).parents[1])
        COMMAND[:] = BY_READERS


def pytest_addoption(parser, pluginmanager):
    pluginmanager.import_plugin("tests.cpu_report")
    pluginmanager.import_plugin("tests.assert_coverage")
    pluginmanager.import_plugin("tests.requirements")
    pluginmanager.register(stand_in)
    pluginmanager.import_plugin("integration.kit.recovery_plugin")
    parser.addoption("--rounds", type=int, default=3, help="scales the number of faults in random tests")
    parser.addoption("--cluster-members", type=int, default=5, help="how many servers the cluster test has")
    parser.addoption("--soak-seconds", type=int, default=0, help="minimum duration of test_soak's measured load")
    parser.addoption("--soak-servers", type=int, default=1, help="how many servers test_soak has")
    parser.addoption("--soak-megabytes", type=int, default=20, help="the size of test_soak's table beyond the cache")
    parser.addoption("--by-readers", action="store_true", help="route queries through readers: see altered_server")
    parser.addoption("--real-starts", action="store_true", help="fork no server: see integration/kit/forking")
    parser.addoption("--seed", type=int, default=None, help="replays the choices of an earlier run")


@pytest.fixture
def run_seed(request):
    """The seed of this run, which a failing test's output shows. In CI it is fixed."""
    seed = request.config.getoption("--seed")
    if seed is None:
        seed = 1 if os.environ.get("CI") else random.randrange(1 << 32)
    print(f"replay the same choices with --seed {seed}")  # noqa: T201
    return seed


@pytest.fixture
def rng(run_seed):
    return random.Random(run_seed)


@pytest.fixture
def rounds(request):
    return request.config.getoption("--rounds")


@pytest.fixture
def start(request, tmp_path):
    """Starts servers; what is still running at the end of the test is killed."""
    ends = []

    def start(*flags, data_dir=tmp_path / "data", **options):
        server, end = stand_in.start_server(request, data_dir, *flags, **options)
        ends.append(end)
        return server

    yield start
    for end in ends:
        end()


@pytest.fixture
def deployment(tmp_path):
    """Three members behind a balancer, with TLS, a password and an encrypted vault."""
    with closing(Deployment(tmp_path / "deployment")) as deployment:
        yield deployment.deploy()


@pytest.fixture
def aged_cluster(tmp_path):
    """A cluster of one member with a vault and a month's past: see `integration/kit/aging.py`."""
    with closing(AgingCluster(tmp_path / "aged", has_web=True)) as cluster:
        with cluster.add().connect() as conn:
            r.table_create("old").run(conn)
            OLD_TABLE.insert(OLD_ROWS).run(conn)
        cluster.aging.set_up()
        cluster.aging.age()
        yield cluster


@pytest.fixture
def from_vaults(tmp_path):
    """Flags for a server that keeps no checkpoints: it reads the past from its vaults."""
    file = tmp_path / "no-checkpoints.yaml"
    file.write_text("checkpoints: {disk_percent: 0}\n")
    return "--config", str(file)


@pytest.fixture(scope="module")
def shared_servers():
    """Holds the server that a file's tests share. Jobs and history survive a reset, so no other file gets it."""
    held = {}  # each server, and the function that ends it
    yield held
    for end in held.values():
        end()


@pytest.fixture
def server(request, shared_servers, tmp_path_factory):
    """The shared server, without its tables and users: for tests that neither stop it nor read its data directory."""
    server = next(reversed(shared_servers), None)
    if server is None or not server.is_running:
        folder = tmp_path_factory.mktemp("lasting")
        flags = () if request.config.getoption("--deployed") else branch_port_flags(folder)
        server, end = stand_in.start_server(request, folder / "data", *flags)
        shared_servers[server] = end
        return server
    with server.connect() as conn:
        system = r.db("rethinkdb")
        system.table("sources").delete().run(conn)
        r.db_list().set_difference(["rethinkdb"]).for_each(lambda name: r.db_drop(name)).run(conn)
        system.table("users").filter(r.row["id"] != "admin").delete().run(conn)
        system.table("permissions").filter(r.row["user"] != "admin").delete().run(conn)
        r.db_create("test").run(conn)
    return server


@pytest.fixture
def conn(server):
    connection = server.connect()
    yield connection
    if server.is_running:
        connection.close(noreply_wait=False)
