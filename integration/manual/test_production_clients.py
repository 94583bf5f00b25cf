"""The shipped `conf/production.yaml`, used with real programs as the manual says.

Only hosts, ports, paths and the vault's address differ from the shipped files. Each host is an address of loopback.
"""

import json
import os
import re
import shutil
import socket
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, chdir, closing
from pathlib import Path
from urllib.parse import quote

import psutil
import pytest
from rethinkdb import errors, r

from integration import DEADLINE_S, ROOT
from integration.kit.browser import Browser
from integration.kit.clusters import free_port
from integration.kit.console import capture
from integration.kit.installation import run
from integration.kit.javascript import programs  # noqa: F401
from integration.kit.programs import http_get, monitoring_server, running
from integration.kit.stores import BUCKET, s3  # noqa: F401
from integration.kit.vaults import SYSTEM
from integration.kit.waiting import wait_until
from rewinddb.app.server_process import ServerProcess
from tests.manual.code_blocks import read_blocks

pytestmark = [
    pytest.mark.needs("certutil", "chromedriver", "curl", "haproxy", "npm", "openssl", "prometheus"),
    pytest.mark.skipif(sys.platform != "linux", reason="only Linux has several loopback addresses"),
]

HOSTS = {"db1.example.org": "127.0.0.1", "db2.example.org": "127.0.0.2", "db3.example.org": "127.0.0.3"}
ORDERS = r.db("shop").table("orders")
ROWS = [{"id": 1, "price": 10}, {"id": 2, "price": None}, {"id": 3}]


def section(heading, page="docs/deployment.md"):
    return [block for block in read_blocks(page) if block.heading == heading]


class Site:
    """The files and ports of three servers, a balancer and Prometheus."""

    def __init__(self, folder):
        self.folder, self.etc = folder, folder / "etc/rewinddb"
        self.driver_port, self.cluster_port, self.http_port, self.balancer_port = (free_port() for _ in range(4))
        for directory in (self.etc, folder / "etc/prometheus"):
            directory.mkdir(parents=True)

    def localize(self, text):
        replacements = {
            **{f"DNS:{name}": f"IP:{address},DNS:{address}" for name, address in HOSTS.items()},
            **HOSTS,
            "/etc/": f"{self.folder}/etc/",
            "/opt/rewinddb/share/rewinddb/": f"{ROOT}/deploy/",
            "/run/haproxy/": f"{self.folder}/",
            "my-bucket": BUCKET,
            "bind :28015": f"bind 127.0.0.1:{self.balancer_port}",
            "28015": str(self.driver_port),
            "8080": str(self.http_port),
        }
        return re.sub("|".join(map(re.escape, replacements)), lambda found: replacements[found[0]], text)

    def type(self, command):
        """Runs a command on db1, with the variables of root's profile."""
        [logins] = re.findall(r"export .*", (ROOT / "deploy/profile.sh").read_text())
        own = {
            "HOME": str(self.folder),
            "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
            "RETHINKDB_DRIVER_PORT": str(self.driver_port),
        }
        return run("bash", "-ec", self.localize(f"{logins}\n{command}"), env=os.environ | own, cwd=self.folder)

    def follow(self, *blocks):
        for block in blocks:
            for _, command, _ in block.transcript():
                self.type(command)

    def serve(self, address):
        file = self.folder / f"{address}.yaml"
        file.write_text(self.localize((ROOT / "conf/production.yaml").read_text()).replace("0.0.0.0", address))
        ports = f"--driver-port={self.driver_port} --cluster-port={self.cluster_port} --http-port={self.http_port}"
        name = next(name for name in HOSTS if HOSTS[name] == address).partition(".")[0]
        return ServerProcess(self.folder / name, "--config", str(file), f"--name={name}", *ports.split())

    @property
    def password(self):
        return (self.etc / "password").read_text().strip()

    def connect(self):
        ssl = {"ca_certs": str(self.etc / "ca.pem")}
        return r.connect("127.0.0.1", self.driver_port, password=self.password, ssl=ssl)


@pytest.fixture
def site(tmp_path_factory, s3):  # noqa: F811
    site = Site(tmp_path_factory.mktemp("site"))  # a short path, for HAProxy's socket
    site.follow(*section("Create the secrets"))
    (site.etc / "s3.json").write_text(json.dumps(s3[0]))
    site.type("chmod 640 /etc/rewinddb/*")
    with ExitStack() as stack, ThreadPoolExecutor() as pool:
        starts = [pool.submit(lambda one=one: stack.enter_context(site.serve(one))) for one in HOSTS.values()]
        site.servers = {name.partition(".")[0]: start.result() for name, start in zip(HOSTS, starts, strict=True)}
        for command in ("rewinddb status", "rewinddb vault check main"):  # "repeat it until it exits with 0"
            wait_until(lambda command=command: site.type(command), command, pause_s=2, tolerate=AssertionError)
        yield site


def check_health(site):
    for name in HOSTS:
        for probe in ("live", "ready"):
            curl = "curl -sS --noproxy '*' --cacert /etc/rewinddb/ca.pem -o /dev/null -w '%{http_code}'"
            assert site.type(f"{curl} https://{name}:8080/health/{probe}") == "200"


def start_prometheus(site, conn, stack):
    create_user, copy_files = section("Prometheus and Grafana", "docs/monitoring.md")
    exec(create_user.code, {"r": r, "conn": conn})
    site.follow(copy_files)
    config = re.sub(r"# (scheme|tls_config):", r"\1:", (ROOT / "deploy/prometheus.yml").read_text())
    file = site.folder / "etc/prometheus/prometheus.yml"
    file.write_text(site.localize(config.replace('["127.0.0.1:8080"]', json.dumps([f"{one}:8080" for one in HOSTS]))))
    flags = f"--config.file={file}", f"--storage.tsdb.path={site.folder}/tsdb"
    return stack.enter_context(monitoring_server("prometheus", *flags))


def samples(prometheus, query):
    answer = json.loads(http_get(f"{prometheus}/api/v1/query?query={quote(query)}"))
    return [one["value"][1] for one in answer["data"]["result"]]


def start_haproxy(site, stack):
    """Returns once HAProxy's own checks of all members have passed."""

    def statistics():
        with socket.socket(socket.AF_UNIX) as admin:
            admin.connect(str(site.folder / "admin.sock"))
            admin.sendall(b"show stat\n")
            return admin.makefile().read()

    file = site.folder / "haproxy.cfg"
    file.write_text(site.localize((ROOT / "deploy/haproxy.cfg").read_text()))
    stack.enter_context(running("haproxy", "-db", "-f", file, is_ready=lambda: statistics().count("L7OK") == 3))


def connect_python(site, example):
    names = {"r": r}
    with chdir(site.etc):
        exec(site.localize(example.code).replace("user=", f"port={site.balancer_port}, user="), names)
    return names["conn"]


def run_node(site, example, directory, query):
    shutil.copy(site.etc / "ca.pem", directory)
    script = f"""import fs from "node:fs"; import r from "rethinkdb";
        {site.localize(example.code).replace("user:", f"port: {site.balancer_port}, user:")}
        console.log(JSON.stringify(await {query}.run(conn)));
        await conn.close();"""
    return json.loads(run("node", "--input-type=module", "-e", script, cwd=directory, timeout=DEADLINE_S))


def undo_in_chromium(site, address):
    with closing(Browser(ca_file=site.etc / "ca.pem")) as browser:
        browser.emulate()
        browser.open(f"https://{address}:{site.http_port}/")
        browser.fill("[name=user]", "admin")
        browser.fill("[name=password]", site.password)
        browser.press("Enter")
        browser.until(".sidebar nav")
        browser.errors()  # the first request had no session
        browser.js("location.hash = '#/time/writes'")
        assert "app" in browser.until("ul.writes li", r"update\(")
        browser.click("ul.writes li a")
        browser.until(".undo-summary button", "Undo 3 rows")
        browser.click(".undo-summary button")
        browser.until("#main", "3 rows reverted")
        capture(browser, "production")
        assert browser.errors() == []


def check_feed_of_a_silent_member(site, conn):
    """Like a lost host, a stopped process closes no connection, so the balancer has to."""
    member, feed = psutil.Process(site.servers[conn.server()["name"]].pid), ORDERS.changes().run(conn)
    member.suspend()
    try:
        with pytest.raises(errors.ReqlError, match="Connection"):
            feed.next(wait=DEADLINE_S)
    finally:
        member.resume()


def test_real_clients_use_the_production_settings(site, programs):  # noqa: F811
    create_user, python, javascript = section("Connect an application")
    with ExitStack() as stack, site.connect() as admin:
        check_health(site)
        prometheus = start_prometheus(site, admin, stack)
        start_haproxy(site, stack)
        site.follow(create_user)

        connections = [stack.enter_context(connect_python(site, python)) for _ in HOSTS]
        assert sorted(conn.server()["name"] for conn in connections) == ["db1", "db2", "db3"]
        for conn, row in zip(connections, ROWS, strict=True):
            assert ORDERS.insert(row).run(conn)["inserted"] == 1
        accident = 'r.db("shop").table("orders").update({price: 0})'
        assert run_node(site, javascript, programs, accident)["replaced"] == 3

        follower = SYSTEM.table("members").filter({"is_leader": False})[0]["name"].run(admin)
        undo_in_chromium(site, HOSTS[f"{follower}.example.org"])
        assert [ORDERS.order_by("id").run(conn) for conn in connections] == [ROWS] * 3

        wait_until(lambda: samples(prometheus, "rewinddb_has_leader") == ["1"] * 3, "a scrape of each member")
        check_feed_of_a_silent_member(site, next(one for one in connections if one.server()["name"] == follower))
