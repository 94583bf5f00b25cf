"""Follows docs/deployment.md as one story, while an application writes. Only a total loss may cost it a write."""

import json
import re
import tempfile
import time
from contextlib import closing
from copy import replace
from pathlib import Path

import pytest

from integration.kit.waiting import wait_until
from integration.manual.production_site import MEMBERS, SERVERS, THIS_BUILD, Site
from tests.manual.code_blocks import read_blocks

pytestmark = pytest.mark.needs("networks", "openssl", "root", "rsync", "setpriv")


def section(heading, page="docs/deployment.md"):
    blocks = [block for block in read_blocks(page) if block.heading == heading]
    assert blocks, heading
    return blocks


@pytest.fixture
def site():
    """The service account cannot enter pytest's directories. It must be able to read this clone."""
    with tempfile.TemporaryDirectory(dir="/tmp") as folder, closing(Site(Path(folder))) as site:
        yield site


def wait_for_writes(site, names):
    count = len(site.acknowledged())
    wait_until(
        lambda: {name for *_, name in site.acknowledged()[count:]} >= set(names), f"writes on {names}", pause_s=1
    )


def lost_writes(site, names=MEMBERS):
    """Returns the time of each acknowledged write that is missing, once these servers accept writes."""
    wait_for_writes(site, names)
    written = site.acknowledged()
    keys = set(json.loads(site.type(names[-1], """rewinddb query --json 'r.db("shop").table("orders")["id"]'""")))
    return {time_s for key, time_s, _ in written if key not in keys}


def assert_protected(site):
    site.type("db3", "rewinddb vault check main")
    status = site.type("db2", "rewinddb status")
    assert status.count(" voter ") == 2 and "settings file" not in status and "bootstrap.vault" not in status, status
    schedules = json.loads(site.type("db3", "rewinddb schedule list --json"))["schedules"]
    assert sorted(one["action"] for one in schedules if one["enabled"]) == ["backup", "drill", "verify"]


def deploy(site):
    site.follow(*section("Install"), *section("Create the secrets"))
    settings = site.path("db1", "opt/rewinddb-VERSION/share/rewinddb/production.yaml").read_text()
    settings = re.sub(r"s3://\S+", site.localize("file:///var/backups/rewinddb"), settings)
    site.path("db1", "etc/rewinddb.yaml").write_text(re.sub(r".*options_file.*\n", "", settings))
    create_user, connect, _ = section("Connect an application")
    site.follow(*section("Configure"), *section("Start"), create_user)
    site.start_writer(connect.code)


def rotate(site):
    site.follow(section("Create the secrets")[1], *section("Rotate the key and the certificate"))
    certificate = site.path("db1", "etc/rewinddb/server.pem").read_text()
    for name in MEMBERS:
        assert certificate in site.type("safe", f"openssl s_client -connect {name}.example.org:28015")


def upgrade(site):
    site.programs["new"] = THIS_BUILD
    steps = section("Upgrading", "docs/upgrading.md")[1]
    for name in reversed(MEMBERS):
        site.follow(replace(steps, code=steps.code.replace("VERSION", "new")), each=[name])
        wait_for_writes(site, [name])
        site.type(name, "rewinddb status")


def lose_everything_and_recover(site):
    """Returns the period whose writes the vault did not report as archived."""
    asked_s = time.time()
    [vault] = json.loads(site.type("db2", "rewinddb vault list --json"))["vaults"]
    site.lose_everything()
    lost_s = time.time()
    start, promote = section("Recover from a total loss")
    site.follow(*section("Install"), start)
    wait_for_writes(site, MEMBERS)
    site.follow(promote)
    return asked_s - vault["gap"], lost_s


@pytest.mark.timeout(1200)
@pytest.mark.no_recovery_check("the story recovers twice")
def test_first_week(site):
    deploy(site)
    assert not lost_writes(site)
    assert_protected(site)
    rotate(site)

    settings = site.path("db1", "etc/rewinddb.yaml").read_text()
    site.type("db1", "rewinddb backup")
    upgrade(site)

    switch_over, fail_back = section("Switch over and fail back with systemd", "docs/standby.md")
    site.follow(*section("Install"), *section("Add a standby"), switch_over, each=["standby"])
    assert not lost_writes(site, ["standby"])
    site.follow(fail_back)
    assert not lost_writes(site)
    assert_protected(site)
    site.type("standby", "rewinddb standby status --data-dir /var/lib/rewinddb/data")
    assert {site.path(name, "etc/rewinddb.yaml").read_text() for name in MEMBERS} == {settings}

    lost = set()
    for _ in range(2):
        first_s, last_s = lose_everything_and_recover(site)
        earlier, lost = lost, lost_writes(site)
        assert [time_s for time_s in lost - earlier if not first_s <= time_s <= last_s] == []
        assert_protected(site)
    assert [name for name in SERVERS if "Traceback" in site.log(name)] == []
