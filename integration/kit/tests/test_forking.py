"""A forked server and its workers look like those that start as new interpreters: see `integration/kit/forking`."""

import os
import re
import resource
import signal
import sys
from pathlib import Path

import psutil
import pytest
from rethinkdb import r

from integration.kit.forking.servers import FORKED_SERVERS
from integration.kit.forking.template import WORKER
from integration.kit.waiting import wait_until
from rewinddb.app.server_process import StartupFailed

pytestmark = [
    pytest.mark.skipif(sys.platform != "linux", reason="servers are forked only on Linux"),
    pytest.mark.not_deployed("it uses its server's process"),
]


def is_fork(process):
    """The kernel keeps the flag PF_FORKNOEXEC until a process calls exec."""
    return bool(int(Path(f"/proc/{process.pid}/stat").read_text().rpartition(")")[2].split()[6]) & 0x40)


def inheritance(process):
    status = Path(f"/proc/{process.pid}/status").read_text()
    return {
        "status": re.findall(r"^(?:Umask|SigIgn|Cpus_allowed):.*", status, re.MULTILINE),
        "limits": Path(f"/proc/{process.pid}/limits").read_text(),
        "directory": process.cwd(),
        "program": process.cmdline()[:3],
        "groups": (os.getpgid(process.pid), os.getsid(process.pid)),
    }


def observe(start, directory, name):
    """What a test can see of a server with a vault, from its start to its exit."""
    environment = {**os.environ, "REWINDDB_PASSWORD": "from the environment"}
    server = start("--name", "one", data_dir=Path(name), cwd=directory, environment=environment)
    process, startup = psutil.Process(server.pid), server.output
    resource.prlimit(server.pid, resource.RLIMIT_FSIZE, (1 << 40, resource.RLIM_INFINITY))
    with server.connect(password="from the environment") as conn:
        r.db("rethinkdb").table("vaults").insert({"id": "v", "url": (directory / f"{name}-vault").as_uri()}).run(conn)
        assert r.db("rethinkdb").table("backups").insert({"wait": True}).run(conn)["inserted"] == 1
    [archiver] = wait_until(lambda: list(filter(is_running_archiver, process.children())), "the archiver")
    forks = [is_fork(process), is_fork(archiver)]
    seen = {"parent": process.ppid(), "server": inheritance(process), "archiver": inheritance(archiver)}
    with pytest.raises(StartupFailed) as refusal:
        start(data_dir=Path(name), cwd=directory)
    children = process.children()
    seen["exit codes"] = server.stop(signal.SIGINT), start(data_dir=Path(name), cwd=directory).stop(signal.SIGKILL)
    wait_until(lambda: all(map(has_exited, children)), "the end of its children")
    announcements = [line for line in f"{startup}\n{refusal.value}".splitlines() if not line[:1].isdigit()]
    seen["output"] = [re.sub(r"[\da-f-]*\d[\da-f-]*", "N", line.replace(name, "DATA")) for line in announcements]
    return forks, seen


def is_running_archiver(process):
    """A worker starts its second thread after it has set up its signals."""
    return process.cmdline()[2:] == [WORKER] and process.num_threads() > 1


def has_exited(process):
    try:
        return process.status() == psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return True


def test_forked_server_is_like_a_new_interpreter(start, tmp_path, pytestconfig):
    forking = pytestconfig.stash[FORKED_SERVERS]
    forking.is_enabled = True
    forks, forked = observe(start, tmp_path, "forked_data")
    assert forks == [True, True]
    forking.is_enabled = False
    forks, real = observe(start, tmp_path, "real_data")
    assert forks == [False, False]
    assert forked == real
