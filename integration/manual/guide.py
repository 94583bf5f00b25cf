"""Runs the examples of a page of the manual on real servers, in a temporary directory.

The examples are written for the reader's machines, so paths and addresses are replaced, but never a flag. An example
is refused if it still names a host or a default port, or starts a program that could change this machine. A page that
listens on all addresses or on the default ports runs in a network namespace of its own (`needs_own_network`).
"""

import ast
import io
import os
import re
import shlex
import subprocess
import sys
from functools import cached_property, partial
from pathlib import Path

import requests
from rethinkdb import r

from integration import DEADLINE_S, ROOT
from integration.kit.clusters import branch_port_flags, free_port
from integration.kit.waiting import wait_until
from rewinddb.app.server_process import COMMAND, ServerProcess
from tests.manual.outputs import matches
from tests.manual.steps import Step, steps_file

PROGRAMS = {"rewinddb", "cat", "chmod", "cp", "echo", "jq", "ls", "mkdir", "mv", "openssl", "tar"}
ADDRESS = re.compile(r"\b(?!file:|s3:)\w+://\S*|\b2[89]01\d\b|\bhost=|--(?:advertise|peers) +[^ -]")
COMMENT = re.compile(r"\s# .*")
PLAIN_COMMAND = re.compile(r"""rewinddb (?:[\w ,./:=@+-]|'[^']*'|"[^"$`\\]*")*(?: # .*)?""")  # needs no shell
FLAG = re.compile(r"(?<!\S)(?:--bind all|--?[a-zA-Z][\w-]*)")
ON_THE_NETWORK = re.compile(r"--bind all|--check-config")
COMMAND_IN_TABLE = re.compile(r"^\| [^|]+ \| `(rewinddb [^`]+)` \|$", re.MULTILINE)


def needs_own_network(blocks):
    return any(not isinstance(block, Step) and block.is_run and ON_THE_NETWORK.search(block.code) for block in blocks)


def has_own_network():
    """Whether this process is in a namespace that has no way out."""
    return sys.platform == "linux" and not Path("/proc/net/route").read_text().splitlines()[1:]


def run_in_own_network(test_id, directory):
    """Runs a test again, in a new network namespace."""
    script = 'ip link set lo up && exec "$@"'
    test = [sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider", "--basetemp", str(directory), test_id]
    environment = {name: value for name, value in os.environ.items() if not name.startswith("PYTEST_XDIST")}
    command = ["unshare", "-rn", "sh", "-c", script, "-", *test]
    done = subprocess.run(command, cwd=ROOT, env=environment, capture_output=True, text=True, check=False)
    assert done.returncode == 0 and "1 passed" in done.stdout, done.stdout + done.stderr


def flags_of(command):
    """Leaves out those of the reader's own program, after `--`."""
    return FLAG.findall(COMMENT.sub("", command).partition(" -- ")[0])


class Machine:
    """A working directory, and at most one server, which keeps its ports when it is started again."""

    def __init__(self, directory, environment):
        directory.mkdir(exist_ok=True)
        self.directory, self.port, self.cluster_port = directory, free_port(), free_port()
        self.address = f"127.0.0.1:{self.port}"
        self.url = f"rethinkdb://admin@{self.address}"
        self.environment = environment | {"HOME": str(directory), "RETHINKDB_DRIVER_PORT": str(self.port)}
        self.server = None

    def serve(self, *flags):
        self.stop()
        ports = ("--driver-port", str(self.port), "--cluster-port", str(self.cluster_port), "--http-port", "0")
        data_dir = self.directory / "rewinddb_data"
        flags = (*branch_port_flags(self.directory), *flags)  # a page's own `--config` takes precedence
        self.server = ServerProcess(data_dir, *flags, *ports, cwd=self.directory, environment=self.environment)
        return self

    def stop(self):
        if self.server and self.server.is_running:
            assert self.server.stop() == 0, self.server.output

    def connect(self, **options):
        return self.server.connect(**options)


class Guide:
    """The reader's machines and Python session. The test steps in `steps/` use this object as `guide`."""

    def __init__(self, directory, monkeypatch, cleanup, checks_outputs=True, manual=ROOT):
        self._manual = manual  # the directory of the README
        self.directory, self.cleanup, self._checks_outputs = directory, cleanup, checks_outputs
        self.output = ""  # of the last command
        self.result = None  # of the last Python expression
        self._printed = ""  # by the last Python block, until another block follows
        self._s3_port = free_port()
        self._environment = os.environ | {
            "PATH": f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}",
            "PYTHONPATH": str(ROOT),
            "AWS_ENDPOINT_URL": f"http://127.0.0.1:{self._s3_port}",
            "AWS_EC2_METADATA_DISABLED": "true",
        }
        self._machines = {}
        self.main = self.machine("").serve()
        (directory / "etc/rewinddb").mkdir(parents=True)
        monkeypatch.chdir(directory)
        monkeypatch.setenv("RETHINKDB_DRIVER_PORT", str(self.main.port))  # for `rewinddb.Client()`
        monkeypatch.setattr(r, "connect", partial(r.connect, port=self.main.port, timeout=DEADLINE_S))

    def run(self, page, blocks):
        """Each page starts with a new Python session. All of its outputs that differ are reported together."""
        self.page, self._differences = page, []
        self._replacements = {f"/{name}/": f"{self.directory}/{name}/" for name in ("etc", "opt", "srv", "tmp", "var")}
        self._replacements |= {"0.0.0.0": "127.0.0.1", "port=28015": f"port={self.main.port}"}
        if self._manual != ROOT:  # the test steps of 0.11.0 remove the password that `--bind all` requires
            self._replacements["--bind all"] = "--bind 127.0.0.1"
        self.names = {"r": r, "conn": r.connect(), "guide": self, "Path": Path, "wait_until": wait_until}
        for block in blocks:
            try:
                self._run_block(block)
            except Exception as error:
                file = steps_file(page) if isinstance(block, Step) else page
                error.add_note("\n".join([f"in the block at {file}:{block.line}", *self._differences]))
                raise
        assert not self._differences, "\n".join(self._differences)

    def machine(self, name):
        """The machine of the prompt `NAME$`."""
        if name not in self._machines:
            machine = self._machines[name] = Machine(self.directory / name, self._environment)
            self.cleanup(lambda: machine.server and machine.server.kill())
        return self._machines[name]

    def replace(self, text, replacement):
        """Replaces a text in later examples. A function is called each time that the text occurs."""
        self._replacements[text] = replacement

    def ten_minutes_pass(self, noted=None):
        """From now on, "ten minutes ago" in the examples is the noted or else the present time, which is returned."""
        conn = self.names["conn"]
        time = (r.now() if noted is None else r.expr(noted)).to_epoch_time().run(conn)
        target = r.epoch_time(time).to_iso8601().run(conn)
        self.replace("-10m", target)
        self.replace("r.now() - 600", f"r.epoch_time({time})")
        return target

    def follow_backup_guide(self):
        """Leaves the vault of docs/backup.md with a current backup, for pages that tell the reader to do that first."""
        conn, main = self.names["conn"], r.db("rethinkdb").table("vaults").filter({"name": "main"})
        if main.count().run(conn):
            self.sh("rewinddb backup")
        else:
            self.sh("rewinddb vault add main file://$HOME/backups")
            wait_until(lambda: main["state"].nth(0).run(conn) == "ok", "the first backup")

    def last_query_id(self):
        return r.db("rethinkdb").table("writes").get(["-1h", "latest"])["writes"][0]["query"].run(self.names["conn"])

    def wait_until_succeeds(self, command, machine=""):
        wait_until(lambda: self._bash(command, machine).returncode == 0, f"exit code 0 of `{command}`")

    def commands_in_tables(self):
        return COMMAND_IN_TABLE.findall((self._manual / self.page).read_text(encoding="utf-8"))

    @cached_property
    def s3(self):
        """A client of the local S3 server that `s3://` URLs lead to. The first use starts the server."""
        import boto3
        from moto.server import ThreadedMotoServer

        server = ThreadedMotoServer("127.0.0.1", self._s3_port, verbose=False)
        server.start()
        self.cleanup(server.stop)
        endpoint = self._environment["AWS_ENDPOINT_URL"]
        reset = partial(requests.post, f"{endpoint}/moto-api/reset", timeout=DEADLINE_S)
        reset()  # all moto servers of a process share their buckets
        self.cleanup(reset)
        keys = {"aws_access_key_id": "id", "aws_secret_access_key": "key"}
        return boto3.client("s3", "us-east-1", endpoint_url=endpoint, **keys)

    def sh(self, command, machine=""):
        """Runs one command and returns its output. `rewinddb serve` replaces the machine's server."""
        printed, command = command, self._localize(command)
        assert flags_of(command) == flags_of(printed) or self._manual != ROOT, f"a flag of `{printed}` is replaced"
        assert "--bind all" not in command or has_own_network(), "`--bind all` needs a network namespace"
        words = shlex.split(command.replace("\\\n", ""), comments=True)
        if words[:2] == ["rewinddb", "serve"] and "--check-config" not in words:
            self.output = self.machine(machine).serve(*words[2:]).server.output
        else:
            assert words[0] in PROGRAMS, f"examples may not run `{words[0]}`: see PROGRAMS"
            done = self._bash(command, machine)
            self.output = done.stdout
            assert done.returncode == 0, f"{command}\n{self.output}"
        return self.output

    def _bash(self, command, name):
        machine = self.machine(name)
        words = ["bash", "-e", "-o", "pipefail", "-c", command]
        if PLAIN_COMMAND.fullmatch(command):  # which can be forked
            words = [*COMMAND, *shlex.split(command, comments=True)[1:]]
        return subprocess.run(
            words,
            cwd=machine.directory,
            env=machine.environment,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=DEADLINE_S,
            check=False,
        )

    def _run_block(self, block):
        printed, self._printed = self._printed, ""
        if isinstance(block, Step):
            self._python(block.code, block.line, steps_file(self.page))
        elif block.file:
            path = self.directory / block.file.lstrip("/")
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(self._localize(block.code), encoding="utf-8")
        elif block.is_run and block.language == "python":
            stream = io.StringIO()
            self.names["print"] = partial(print, file=stream)
            self._python(self._localize(block.code), block.line, self._manual / self.page)
            self._printed = stream.getvalue()
        elif block.is_run:
            for machine, command, shown in block.transcript():
                self._check_output(block, "\n".join(shown), self.sh(command, machine))
        elif block.language == "text" and printed:
            self._check_output(block, block.code, printed)

    def _check_output(self, block, shown, real):
        if self._checks_outputs and shown and not matches(shown, real):
            self._differences.append(f"{self.page}:{block.line} shows:\n{shown}\nThe output is:\n{real}")

    def _python(self, code, line, filename):
        """A failed write raises no exception, so the value of each top-level expression is checked."""
        for statement in ast.increment_lineno(ast.parse(code), line - 1).body:
            if not isinstance(statement, ast.Expr):
                exec(compile(ast.Module([statement], []), filename, "exec"), self.names)
                continue
            self.result = eval(compile(ast.Expression(statement.value), filename, "eval"), self.names)
            assert not (isinstance(self.result, dict) and self.result.get("errors")), self.result

    def _localize(self, code):
        known = re.compile("|".join(map(re.escape, sorted(self._replacements, key=len, reverse=True))))
        unknown = ADDRESS.findall(known.sub("", COMMENT.sub("", code)))
        assert not unknown, f"replace {unknown} with a server of the test: guide.replace(...)"

        def replacement(match):
            value = self._replacements[match[0]]
            return value() if callable(value) else value

        return known.sub(replacement, code)
