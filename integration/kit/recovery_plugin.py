"""A pytest plugin: with `--check-recovery`, every test that has a healthy vault also tests its recovery.

The check (`recovery.py`) covers the servers that run when a test returns, and those that the test closes as a whole
before that: a `Cluster`, or a `ServerProcess` at the end of its `with`. If no member of a cluster that has had a vault
answers, the test fails. It opts out with a reason:

    @pytest.mark.no_recovery_check("it damages the vault, and runs no verification")
"""

import sys
import time
from collections import Counter
from contextlib import nullcontext
from functools import wraps
from inspect import signature
from pathlib import Path

import psutil
import pytest
from rethinkdb import errors, net, r

from integration.kit.clusters import Cluster
from integration.kit.forking.servers import FORKED_SERVERS
from integration.kit.recovery import check_recovery
from integration.kit.server_watch import running_servers
from integration.kit.vaults import SYSTEM
from rewinddb.app.server_process import ServerProcess

PROPERTY = "recovery"
ELECTION_S = 20  # a test may end just after it has killed a leader
NO_LOGIN = {"password": "", "ssl": {}}

_logins = {}  # by port: how tests have connected as admin


def pytest_addoption(parser):
    parser.addoption("--check-recovery", action="store_true", help="restore each healthy vault at the end of its test")


def pytest_configure(config):
    config.addinivalue_line("markers", "no_recovery_check(reason): the test's vault is not restored at its end")
    if not config.getoption("--check-recovery"):
        return
    plain, parameters = net.Connection.__init__, signature(net.Connection.__init__)

    @wraps(plain)  # `--deployed` reads the signature too
    def record_login(*arguments, **options):
        given = parameters.bind(*arguments, **options).arguments
        login = {"password": given["password"] or given["auth_key"] or "", "ssl": given["ssl"]}
        if given["user"] == "admin" and login not in _logins.setdefault(given["port"], []):
            _logins[given["port"]].insert(0, login)
        plain(*arguments, **options)

    net.Connection.__init__ = record_login


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call(item):
    opt_out = item.get_closest_marker("no_recovery_check")
    if opt_out and not any(opt_out.args):
        pytest.fail("`no_recovery_check` needs a reason.")
    if not item.config.getoption("--check-recovery"):
        return (yield)
    if opt_out:
        item.user_properties.append((PROPERTY, "opted out"))
        return (yield)

    def check(servers):
        with nullcontext() if item.config.getoption("--real-starts") else item.config.stash[FORKED_SERVERS].enabled():
            item.user_properties.extend((PROPERTY, outcome) for outcome in _check_servers(servers))

    def check_before(close, servers_of):
        def checked(owner, *arguments):
            try:
                if sys.exception() is None:
                    check(servers_of(owner))
            finally:
                close(owner, *arguments)

        return checked

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Cluster, "close", check_before(Cluster.close, lambda one: [m.process for m in one.members]))
        patch.setattr(ServerProcess, "__exit__", check_before(ServerProcess.__exit__, lambda one: [one]))
        result = yield
    check(running_servers())
    return result


def _check_servers(servers):
    """Yields an outcome for each cluster with a vault, and why each silent server needs no check. Fails if it does."""
    silent = dict.fromkeys(server for server in servers if server and server.is_running and server.port)
    checked, answered, until_s = [], set(), time.monotonic() + ELECTION_S
    while silent:
        for server in list(silent):
            silent[server] = yield from _check_server(server, checked)
            if not silent[server]:
                answered |= _vault_records(server)
                del silent[server]
        for server in list(silent):
            if not (records := _vault_records(server)):
                yield f"{silent.pop(server)}, but it has never had a vault"
            elif records <= answered:
                yield f"{silent.pop(server)}, but another member has answered"
        if silent and time.monotonic() > until_s:
            found = "; ".join(f"{server.data_dir}: {outcome}" for server, outcome in silent.items())
            pytest.fail(f"The recovery check could not run ({found}). State the reason with `no_recovery_check`.")
        time.sleep(0.5 * bool(silent))


def _check_server(server, checked):
    """Yields the outcome for vaults that are not `checked` yet. Returns how the server was silent, or ""."""
    conn, password = _connect(server)
    if conn is None:
        return "no connection"
    with conn:
        try:
            urls = sorted(SYSTEM.table("vaults", read_mode="outdated")["url"].run(conn))
            if not urls or urls in checked:
                return ""
            SYSTEM.table("vaults").count().run(conn)
        except errors.ReqlAvailabilityError, errors.ReqlDriverError:
            return "no answer"
        checked.append(urls)
        yield "restored and equal" if check_recovery(server, conn, password=password) else "no healthy vault"
    return ""


def _vault_records(server):
    """Identifies the vaults to which a server's cluster has archived, by the lease tokens that each member records."""
    return {file.name.partition(".")[0] for file in Path(server.data_dir).glob("writers/*.json")}


def _connect(server):
    """Returns (connection, password), or (None, None) if the server is paused or accepts no known login."""
    if psutil.Process(server.pid).status() != psutil.STATUS_STOPPED:
        for login in (*_logins.get(server.port, ()), NO_LOGIN):
            try:
                return r.connect("127.0.0.1", port=server.port, **login), login["password"]
            except errors.ReqlDriverError:
                continue
    return None, None


def pytest_terminal_summary(terminalreporter):
    reports = terminalreporter.stats.get("passed", ())
    outcomes = [(value, one.nodeid) for one in reports for name, value in one.user_properties if name == PROPERTY]
    for outcome, count in Counter(outcome for outcome, _ in outcomes).most_common():
        terminalreporter.write_line(f"RECOVERY {outcome}: {count}")
