"""The machines of docs/deployment.md, on which root types its commands, and an application that keeps writing.

Each machine is a host of `named_hosts`, with its own directory mounted at one common path, into which /etc, /opt and
/var lead. Three things stand in for the real ones: `systemctl` is interpreted from the installed unit, the service
account is `nobody`, and the installation is a link to an existing one.
"""

import grp
import os
import pwd
import re
import shlex
import shutil
import signal
import subprocess
import sys
import tomllib
from contextlib import suppress
from pathlib import Path

import psutil

from integration import DEADLINE_S, ROOT
from integration.kit.faults.named_hosts import Hosts
from integration.kit.waiting import wait_until

MEMBERS = ("db1", "db2", "db3")
SERVERS = (*MEMBERS, "standby")
ACCOUNT = pwd.getpwnam("nobody")
THIS_BUILD = Path(sys.executable).with_name("rewinddb")
SYSTEM_DIRECTORIES = ("etc/systemd/system", "etc/profile.d", "opt", "root", "var/lib", "var/backups")

WRITER = """
import itertools, sys, time
from rethinkdb import r, errors
keys = itertools.count()
for host in itertools.cycle(sys.argv[2:]):
    try:
        exec(sys.argv[1].replace("db1", host))
        with conn:
            for key in itertools.islice(keys, 20):
                if r.db("shop").table("orders").insert({"id": key, "note": None}).run(conn)["inserted"]:
                    print(key, time.time(), host, flush=True)
                time.sleep(0.1)
    except (errors.ReqlError, OSError):
        time.sleep(0.3)
"""


class Site:
    def __init__(self, folder):
        folder.chmod(0o755)
        self.folder, self.programs = folder, {"VERSION": THIS_BUILD}
        self._root, self._vault, self._services, self._writer = folder / "machine", folder / "vault", {}, None
        self._root.mkdir()
        _give_to_service(self._vault)
        self._hosts = Hosts(folder, *(f"{name}.example.org" for name in (*SERVERS, "safe")), as_root=True)
        self._hosts.publish(*self._hosts.machines)
        self._machines = {name.partition(".")[0]: machine for name, machine in self._hosts.machines.items()}
        for name, machine in self._machines.items():
            self._install_system(name)
            machine.run('mount --bind "$1" "$2"', folder / name, self._root)
        logins = (f'{name}) exec {shlex.join(one.inside)} sh -c "$*";;' for name, one in self._hosts.machines.items())
        (folder / "ssh").write_text(f"host=$1; shift; case $host in {' '.join(logins)} *) exit 1;; esac")

    def follow(self, *blocks, each=MEMBERS):
        for block in blocks:
            for prompt, command in block.commands():
                for name in each if prompt in ("each", "") else [prompt]:
                    self.type(name, command)

    def type(self, name, command):
        """Returns the output of a command, which must succeed."""
        sys.stdout.write(f"{name}$ {command}\n")  # pytest shows it after a failure
        match command.split():
            case ["useradd", *_] | ["git", "clone", "URL", _]:
                pass
            case ["make", "-C", _, "install", environment]:
                self._install_package(self.path(name, environment.removeprefix("VENV=")))
            case ["systemctl", "start" | "enable", *_]:
                self._start(name)
            case ["systemctl", "reload", "rewinddb"]:
                self._services[name].send_signal(signal.SIGHUP)
            case ["systemctl", "stop", "rewinddb"]:
                self._services[name].terminate()
                assert self._services[name].wait(DEADLINE_S) == 0
                del self._services[name]
            case ["rewinddb", *words] if {"status", "check"} & set(words[:2]):
                return wait_until(
                    lambda: not (done := self._shell(name, command)).returncode and done.stdout, pause_s=3
                )
            case _:
                done = self._shell(name, command)
                assert done.returncode == 0, done.stdout + done.stderr
                return done.stdout
        return ""

    def path(self, name, path):
        return self.folder / name / path.lstrip("/")

    def localize(self, text):
        text = re.sub(r"(-g |root:)rewinddb", rf"\g<1>{grp.getgrgid(ACCOUNT.pw_gid).gr_name}", text)
        return re.sub(r"/(?:etc|opt|var)/", lambda found: f"{self._root}{found[0]}", text)

    def log(self, name):
        return (self.folder / f"{name}.log").read_text()

    def start_writer(self, connect):
        """Writes to each server in turn, like an application behind a balancer."""
        command = [*self._machines["safe"].inside, "env", "-C", self._root / "etc/rewinddb", sys.executable]
        with (self.folder / "writes").open("w") as writes:
            self._writer = subprocess.Popen([*command, "-c", WRITER, connect, *SERVERS], stdout=writes)

    def acknowledged(self):
        """Returns the key, the time and the server of each acknowledged write."""
        assert self._writer.poll() is None
        lines = (self.folder / "writes").read_text().split("\n")[:-1]
        return [(int(key), float(time_s), name) for key, time_s, name in map(str.split, lines)]

    def lose_everything(self):
        """Only the vault and the machine `safe` remain."""
        self._kill_services()
        for name in SERVERS:
            for directory in (self.folder / name).iterdir():
                shutil.rmtree(directory)
            self._install_system(name)

    def close(self):
        self._kill_services()
        if self._writer is not None:
            self._writer.kill()
            self._writer.wait()
        self._hosts.close()
        for log in sorted(self.folder.glob("*.log")):
            sys.stdout.write(f"== {log.stem}\n{log.read_text()}")

    def _kill_services(self):
        servers = [psutil.Process(one.pid) for one in self._services.values() if one.poll() is None]
        for process in [*servers, *(child for server in servers for child in server.children(recursive=True))]:
            with suppress(psutil.NoSuchProcess):
                process.kill()
        while self._services:
            self._services.popitem()[1].wait()

    def _install_system(self, name):
        for directory in SYSTEM_DIRECTORIES:
            self.path(name, directory).mkdir(parents=True)
        self.path(name, "var/backups/rewinddb").symlink_to(self._vault)

    def _install_package(self, prefix):
        (prefix / "bin").mkdir(parents=True)
        (prefix / "bin/rewinddb").symlink_to(self.programs[prefix.name.removeprefix("rewinddb-")])
        files = tomllib.loads((ROOT / "pyproject.toml").read_text())["tool"]["setuptools"]["data-files"]
        for directory, patterns in files.items():
            (prefix / directory).mkdir(parents=True)
            for file in (file for pattern in patterns for file in ROOT.glob(pattern)):
                (prefix / directory / file.name).write_text(self.localize(file.read_text()))

    def _start(self, name):
        unit = dict(re.findall(r"(?m)^(\w+)=(.*)", self.path(name, "etc/systemd/system/rewinddb.service").read_text()))
        _give_to_service(self.path(name, f"var/lib/{unit['StateDirectory']}"))
        account = ("setpriv", f"--reuid={ACCOUNT.pw_uid}", f"--regid={ACCOUNT.pw_gid}", "--clear-groups")
        command = ("env", "-i", "-C", unit["WorkingDirectory"], *unit["ExecStart"].split())
        with (self.folder / f"{name}.log").open("a") as log:
            self._services[name] = subprocess.Popen(
                [*self._machines[name].inside, *account, *command], stdout=log, stderr=log
            )

    def _shell(self, name, command):
        assert [name for name, server in self._services.items() if server.poll() is not None] == [], "a server exited"
        login = "cd; if [ -e /etc/profile.d/rewinddb.sh ]; then . /etc/profile.d/rewinddb.sh; fi"
        return subprocess.run(
            [*self._machines[name].inside, "sh", "-ec", self.localize(f"{login}\n{command}")],
            env={"PATH": os.defpath, "HOME": str(self._root / "root"), "RSYNC_RSH": f"sh {self.folder}/ssh"},
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=DEADLINE_S,
            check=False,
        )


def _give_to_service(directory):
    directory.mkdir(mode=0o700, exist_ok=True)
    os.chown(directory, ACCOUNT.pw_uid, ACCOUNT.pw_gid)
