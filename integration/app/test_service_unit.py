"""deploy/rewinddb.service under a real systemd, whose exit codes must tell the truth about the server."""

import socket
import tempfile
from contextlib import closing

import pytest
from rethinkdb import r

from integration import ROOT
from integration.kit.cli import run_cli
from integration.kit.installation import run
from integration.kit.systemd import Manager, Service
from integration.kit.waiting import wait_until

pytestmark = pytest.mark.needs("root", "systemd")

VERSION_0_8 = "82ac714f"


@pytest.fixture
def systemd(tmp_path):
    with closing(Manager(tmp_path)) as manager:
        yield manager


def test_start_reload_bad_setting_and_stop(systemd):
    service = Service(systemd)
    log = service.state / "server.log"
    service.configure(logging={"file": str(log)})
    assert service.systemctl("start") == 0
    with service.connect() as conn:
        r.table_create("t").run(conn)
    assert service.show("StatusText") == "Server ready"

    assert service.systemctl("restart") == 0
    log.unlink()
    assert service.systemctl("reload") == 0
    wait_until(log.exists, "the reopened log")
    with service.connect() as conn:
        assert r.table_list().run(conn) == ["t"]
    assert service.systemctl("stop") == 0
    assert (service.show("Result"), service.show("ExecMainStatus")) == ("success", "0")

    service.configure(storage={"cache_byte": 1 << 30})
    assert service.systemctl("restart") != 0
    assert (service.show("ActiveState"), service.show("NRestarts")) == ("failed", "0")
    assert "cache_byte" in service.journal


def test_start_fails_if_a_port_is_taken(systemd):
    service = Service(systemd)
    with socket.create_server(("127.0.0.1", service.ports["driver"])):
        assert service.systemctl("start") != 0
    assert str(service.ports["driver"]) in service.journal


def test_members_start_one_by_one_when_new_and_after_a_full_stop(systemd):
    members, secret = [Service(systemd, f"db{number}") for number in (1, 2, 3)], systemd.secrets / "secret"
    secret.write_text("a secret of the three members")
    peers = [f"127.0.0.1:{member.ports['cluster']}" for member in members]
    for member in members:
        member.configure(cluster={"peers": peers, "secret_file": str(secret)})
        assert member.systemctl("start") == 0
        if member is members[0]:
            wait_until(lambda: "aiting" in members[0].show("StatusText"), "the status")
    wait_until(lambda: {member.show("StatusText") for member in members} == {"Server ready"}, "the cluster")
    with members[0].connect() as conn:
        r.table_create("t").run(conn)

    assert [member.systemctl("stop") for member in members] == [0, 0, 0]
    assert [member.systemctl("start") for member in members] == [0, 0, 0]
    with members[2].connect() as conn:
        assert r.table("t").insert({}).run(conn)["inserted"] == 1


def test_standby_starts_at_once_and_a_recovery_when_it_is_complete(systemd):
    primary, standby, recovering = (Service(systemd, name) for name in ("primary", "standby", "recovering"))
    vault = (systemd.secrets / "vault").as_uri()
    assert primary.systemctl("start") == 0
    run_cli("query", 'r.table_create("t")', primary.address)
    run_cli("vault", "add", "main", vault, primary.address)
    run_cli("backup", primary.address)

    standby.configure(bootstrap={"vault": vault, "standby": True})
    assert standby.systemctl("start") == 0
    wait_until(lambda: "Following the cluster" in standby.show("StatusText"), "the standby's status")

    assert [service.systemctl("stop") for service in (standby, primary)] == [0, 0]

    recovering.configure(bootstrap={"vault": f"{vault}-mounted-later"})
    assert systemd.systemctl("start", "--no-block", recovering.name).returncode == 0
    wait_until(lambda: "is tried again" in recovering.show("StatusText"), "the recovery's status")
    assert recovering.show("ActiveState") == "activating"
    (systemd.secrets / "vault").rename(systemd.secrets / "vault-mounted-later")
    assert recovering.systemctl("start") == 0
    with recovering.connect() as conn:
        assert r.table_list().run(conn) == ["t"]


def test_overridden_directory_and_read_only_vaults_are_explained(systemd):
    service = Service(systemd)
    service.configure(server={"data_dir": "/srv/larger-disk"})
    assert service.systemctl("start") == 0
    wait_until(lambda: "has the data directory /srv/larger-disk, but" in service.journal, "the warning")
    with tempfile.TemporaryDirectory(dir="/var/tmp") as existing:
        for directory in (existing, f"{existing}/new"):
            result = run_cli("vault", "add", "main", directory, service.address, expect=1)
            assert "Read-only file system" in result.stderr and "ReadWritePaths" in result.stderr


def test_installed_unit_of_0_8_works_and_its_private_directory_is_no_protection(systemd, tmp_path):
    unit = tmp_path / "installed.service"
    unit.write_text(run("git", "show", f"{VERSION_0_8}:deploy/rewinddb.service", cwd=ROOT))
    service = Service(systemd, unit=unit)
    assert service.systemctl("start") == 0
    wait_until(lambda: "Server ready" in service.journal, "the start")
    warning = "The vault main is in the service's private temporary directory, and will be deleted"
    assert warning in run_cli("vault", "add", "main", "/var/tmp/backups", service.address).stderr
    run_cli("backup", service.address)
    assert f"Critical: {warning}" in run_cli("status", service.address, expect=1).stdout
    assert (service.systemctl("stop"), service.show("Result")) == (0, "success")
