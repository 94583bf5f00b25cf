"""Typical RethinkDB settings files and unit files start a server, with the ports and directories that they name.

Each server is in a network of its own, so that it gets the usual ports.
"""

import json
import shlex
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from integration import DEADLINE_S, ROOT
from integration.kit.faults.named_hosts import Hosts, Namespace
from integration.kit.waiting import wait_until
from rewinddb.app.server_process import COMMAND, READY, ServerProcess

pytestmark = [pytest.mark.needs("networks"), pytest.mark.not_deployed("a conversion starts a single server")]

PLACES = ("/etc/rethinkdb", "/var/lib/rethinkdb", "/var/run/rethinkdb", "/var/log/rethinkdb", "/srv")

CONF = {
    "as installed": "# Nothing is set:\n## bind=all\n# directory=/var/lib/rethinkdb/default\n",
    "open to all": "bind=all\n",
    "a small machine": "bind=all\ncache-size=100\ncores=1\nio-threads=8\nno-http-admin\n",
    "one of several": "port-offset=2\nserver-name=second\ndirectory=/var/lib/rethinkdb/second\n",
    "ports": "driver-port = 28115\ncluster-port = 29115\nhttp-port = 8180   # 8080 is taken\n",
    "init script": "runuser=root\nrungroup=root\npid-file=/var/run/rethinkdb/pid_file\ndirectory=/srv/data\nbind=all\n",
    "only the console here": "bind=all\nbind-http=127.0.0.1\n",
    "loopback named twice": "bind=127.0.0.1\nbind=localhost\n",
    "an address for others": "bind=all\ncanonical-address=db1.example.org\ncanonical-address=127.0.0.1:29015\n",
    "tags": "server-tag=default\nserver-tag=eu_west\nmachine-name=db_1\n",
    "tuned": "direct-io\nio-threads=128\ncache-size=auto\nno-update-check\ncluster-reconnect-timeout=60\n",
    "logs": "log-file=/var/log/rethinkdb/main.log\nno-update-check\n",
    "a proxy": "reql-http-proxy=socks5h://127.0.0.1:1080\ntls-min-protocol=TLSv1.2\ntls-ciphers=EECDH+AESGCM\n",
    "a password": "initial-password=auto\nbind=all\n",
    "from Windows": "\ufeffbind=all\r\ndriver-port=28015\r\n\r\n# cache\r\ncache-size=256\r\n",
}
UNITS = {
    "of packages": "/usr/bin/rethinkdb serve --config-file /etc/rethinkdb/instances.d/%i.conf",
    "without a file": "/usr/bin/rethinkdb --bind all --cache-size 200 --no-update-check",
    "folder and name": '/usr/local/bin/rethinkdb -d "/srv/my data" -n app --http-port 8090',
    "flags over a file": "/usr/bin/rethinkdb --config-file=/etc/rethinkdb/instances.d/%i.conf --port-offset 10",
    "a container's": "/usr/bin/rethinkdb --bind all --directory /srv/data --initial-password secret",
}


@pytest.fixture
def start(tmp_path):
    """Starts a server with a RethinkDB command line, and returns its output."""
    place = Namespace("unshare", "-rnm")
    place.run("ip link set lo up")
    (tmp_path / "rethinkdb").symlink_to(Path(sys.executable).with_name("rewinddb"))
    for name in PLACES:
        (tmp_path / name[1:]).mkdir(parents=True)
    servers = []

    def start(line):
        words = [str(tmp_path / "rethinkdb"), *shlex.split(moved(line, tmp_path))[1:]]
        command = [*place.inside, "env", "-C", str(tmp_path), *words]
        servers.append(subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True))
        said = []
        for text in servers[-1].stdout:
            said.append(text.rstrip())
            if READY.match(said[-1]):
                return "\n".join(said)
        pytest.fail("\n".join(said))

    yield start
    for server in servers:
        server.kill()
        server.communicate(timeout=DEADLINE_S)
    place.close()


def moved(text, folder):
    for name in PLACES:
        text = text.replace(name, f"{folder}{name}")
    return text


@pytest.mark.parametrize("name", CONF)
def test_conf_file_starts_a_server(start, tmp_path, name):
    (tmp_path / "my.conf").write_text(moved(CONF[name], tmp_path), newline="")
    said = start(f"rethinkdb --config-file {tmp_path}/my.conf")
    lines = [line.partition("#")[0].replace(" ", "") for line in CONF[name].splitlines()]
    options = dict(line.split("=", 1) for line in lines if "=" in line)
    port = int(options.get("driver-port", 28015)) + int(options.get("port-offset", 0))
    assert f"Listening for client driver connections on port {port}" in said
    if "directory" in options:
        assert Path(moved(options["directory"], tmp_path), "identity.json").exists()
    assert ("HTTP connections" in said) is ("no-http-admin" not in CONF[name])


def command_of_image():
    """The command that the container runs in its volume when this image replaces RethinkDB's."""
    _, _, stage = (ROOT / "deploy/Dockerfile").read_text().partition("FROM server AS rethinkdb\n")
    return shlex.join(json.loads(stage.partition("\nCMD ")[2].partition("\n")[0]))


def test_container_command_runs_in_an_empty_volume(start, tmp_path):
    assert command_of_image() == "rethinkdb --bind all"
    assert "Listening for client driver connections on port 28015" in start(command_of_image())
    assert (tmp_path / "rethinkdb_data/identity.json").exists()


def test_container_command_refuses_damaged_rethinkdb_files(start, tmp_path):
    (tmp_path / "rethinkdb_data").mkdir()
    for name in ("metadata", "log_file"):
        (tmp_path / "rethinkdb_data" / name).touch()
    with pytest.raises(pytest.fail.Exception, match=r"(?s)RethinkDB data directory.*--salvage"):
        start(command_of_image())


@pytest.mark.parametrize("name", UNITS)
def test_unit_file_command_starts_a_server(start, tmp_path, name):
    folder = tmp_path / "etc/rethinkdb/instances.d"
    folder.mkdir()
    (folder / "main.conf").write_text(moved("bind=all\ndirectory=/var/lib/rethinkdb/main\n", tmp_path))
    if " serve " in UNITS[name]:  # which, as in RethinkDB, initializes no directory
        subprocess.run([*COMMAND, "create", "--config-file", folder / "main.conf"], check=True)
    said = start(UNITS[name].replace("%i", "main"))
    port = 28025 if "--port-offset" in UNITS[name] else 28015
    assert f"Listening for client driver connections on port {port}" in said


def test_cluster_conf_files_form_a_cluster(tmp_path):
    """Each server joins the earlier ones. The only addition to RethinkDB's files is a shared secret."""
    names = ("db1", "db2", "db3")
    (tmp_path / "secret").write_text("a secret that all servers know\n")
    hosts = Hosts(tmp_path, *names)
    hosts.publish(*names)
    servers = {}

    def start(name):
        joined = "".join(f"join={other}:29015\n" for other in names[: names.index(name)])
        folder = tmp_path / name
        (tmp_path / f"{name}.conf").write_text(f"bind=all\ncanonical-address={name}\ncores=1\n{joined}")
        flags = ("--config-file", f"{tmp_path}/{name}.conf", "--secret-file", f"{tmp_path}/secret", "--name", name)
        ports = ("--driver-port", "28015", "--cluster-port", "29015")
        command = (*hosts.machines[name].inside, *COMMAND)
        if not joined:
            subprocess.run([*command, "create", "--directory", folder, "--server-name", name], check=True)
        servers[name] = ServerProcess(folder, *flags, *ports, command=command)

    try:
        with ThreadPoolExecutor() as pool:
            list(pool.map(start, names))
        command = (*hosts.machines["db3"].inside, *COMMAND, "status", "--json")

        def members():
            status = subprocess.run(command, capture_output=True, text=True, check=False).stdout
            return [(one["name"], one["health"]) for one in json.loads(status)["members"]]

        wait_until(lambda: sorted(members()) == [(name, "ok") for name in names], "one cluster")
    finally:
        for server in servers.values():
            server.kill()
        hosts.close()
