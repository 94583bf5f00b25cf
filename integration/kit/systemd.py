"""A real `systemd --user` that runs the shipped unit. Its test has the marker `needs("systemd")`.

It has its own mounts, processes and control groups, which end with it. The servers listen on the loopback interface.
"""

import json
import os
import shlex
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

import psutil
from rethinkdb import r

from integration import DEADLINE_S, ROOT
from integration.kit.clusters import free_port
from integration.kit.waiting import wait_until

UNIT = ROOT / "deploy/rewinddb.service"
RUNTIME = "/run/user/0"
# The manager is not process 1, which would make it the system's. That one would have created these files.
# Process 1 ends with its input, and so everything ends with the test, even if that is killed.
START = f"""
    mount -t tmpfs none /run
    mkdir -p /run/systemd/system {RUNTIME}
    ln -s {RUNTIME}/systemd/inaccessible /run/systemd/
    /lib/systemd/systemd --user &
    cat
"""
# A user's manager has no accounts or system directories, and the clone may be in a home directory.
OVERRIDES = """[Service]
User=
Group=
StateDirectory=
LogsDirectory=
LimitNOFILE=1024:{max_files}
ProtectHome=no
BindPaths={state} {secrets}
BindReadOnlyPaths={clone} {prefix}
StandardOutput=append:{state}/journal
"""


def own_cgroups():
    """The directories of this process's control groups in the hierarchies that systemd uses."""
    own = dict(line.split(":", 2)[1:] for line in Path("/proc/self/cgroup").read_text().splitlines())
    for mount in psutil.disk_partitions(all=True):
        if mount.fstype == "cgroup2" or "name=systemd" in mount.opts:
            yield Path(mount.mountpoint, own["" if mount.fstype == "cgroup2" else "name=systemd"].lstrip("/"))


class Manager:
    def __init__(self, folder):
        self.folder, self.units, self.secrets = folder, folder / "units", folder / "secrets"
        self._groups = [parent / f"rewinddb-test-{os.getpid()}" for parent in own_cgroups()]
        for directory in (self.units, self.secrets, *self._groups):
            directory.mkdir()
        for target in ("basic", "default", "shutdown"):
            (self.units / f"{target}.target").write_text("[Unit]\nDefaultDependencies=no\n")
        self._environment = {
            "PATH": os.defpath,
            "HOME": str(folder),
            "XDG_RUNTIME_DIR": RUNTIME,
            "SYSTEMD_UNIT_PATH": str(self.units),
            "SYSTEMD_GENERATOR_PATH": "/dev/null",
            "SYSTEMD_ENVIRONMENT_GENERATOR_PATH": "/dev/null",
            "SYSTEMD_LOG_TARGET": "console",
        }
        enter = "".join(f"echo $$ > {shlex.quote(str(group))}/cgroup.procs; " for group in self._groups)
        isolated = "unshare --mount --pid --kill-child --mount-proc sh -ec"
        self._outer = psutil.Popen(
            ["sh", "-ec", f'{enter}exec {isolated} "$0"', START], env=self._environment, stdin=subprocess.PIPE
        )
        self._init = wait_until(self._outer.children, "the namespaces")[0]
        wait_until(lambda: self.systemctl("is-system-running").stdout == "running\n", "the start of systemd")

    def systemctl(self, *words):
        command = ["nsenter", "-t", str(self._init.pid), "-m", "-p", "systemctl", "--user", *words]
        return subprocess.run(
            command, env=self._environment, capture_output=True, text=True, timeout=DEADLINE_S, check=False
        )

    def close(self):
        self.systemctl("stop", "*.service")
        self._outer.communicate()
        for group in self._groups:
            wait_until(lambda group=group: _remove_cgroup(group), "the end of the services")
        for journal in sorted(self.folder.glob("*/journal")):
            sys.stdout.write(f"== {journal.parent.name}\n{journal.read_text()}")  # pytest shows it after a failure


def _remove_cgroup(group):
    with suppress(OSError):
        for directory, _, _ in os.walk(group, topdown=False):  # noqa: TID251
            Path(directory).rmdir()
    return not group.exists()


class Service:
    """One installed copy of the unit, with its own ports and directories."""

    def __init__(self, manager, name="rewinddb", unit=UNIT):
        self.manager, self.name, self.state = manager, name, manager.folder / name
        self.ports = {listener: free_port() for listener in ("driver", "cluster", "http")}
        self.state.mkdir()
        self.configure()
        text = unit.read_text().replace("/opt/rewinddb", sys.prefix).replace("/var/lib/rewinddb", str(self.state))
        limit = psutil.Process().rlimit(psutil.RLIMIT_NOFILE)[1]
        overrides = OVERRIDES.format(
            state=self.state, secrets=manager.secrets, clone=ROOT, prefix=sys.prefix, max_files=limit
        )
        text = text.replace("/etc/rewinddb.yaml", f"{self.state}/rewinddb.yaml")
        (manager.units / f"{name}.service").write_text(f"{text}\n{overrides}")
        assert manager.systemctl("daemon-reload").returncode == 0

    def configure(self, **sections):
        settings = {"server": {"name": self.name, "readers": 0}}
        settings |= {listener: {"port": port} for listener, port in self.ports.items()}
        for name, values in sections.items():
            settings[name] = settings.get(name, {}) | values
        (self.state / "rewinddb.yaml").write_text(json.dumps(settings))

    def systemctl(self, command):
        """Returns the exit code."""
        return self.manager.systemctl(command, self.name).returncode

    def show(self, name):
        return self.manager.systemctl("show", "--value", "-p", name, self.name).stdout.strip()

    @property
    def journal(self):
        return (self.state / "journal").read_text()

    @property
    def address(self):
        return f"--connect=127.0.0.1:{self.ports['driver']}"

    def connect(self):
        return r.connect("127.0.0.1", self.ports["driver"])
