"""Lists the public surface of the installed RewindDB, one entry per line.

python integration/public_surface.py            prints it
python integration/public_surface.py --record   writes it to public_surface.txt
"""

import dataclasses
import json
import re
import shlex
import subprocess
import sys
import tempfile
import time
import typing
import urllib.error
import urllib.request
from contextlib import contextmanager
from importlib import import_module
from importlib.metadata import entry_points
from pathlib import Path

import click
from click.testing import CliRunner
from rethinkdb import ast, errors, r

RECORD = Path(__file__).with_suffix(".txt")
DOCS = Path(__file__).parents[1] / "docs"
PATCHES = Path(__file__).parent / "kit/faults/patches/site"
WITHOUT_BACKUPS = ("env", f"PYTHONPATH={PATCHES}", "SERVER_PATCHES=no_automatic_backups")  # so that there is an issue
SYSTEM = r.db("rethinkdb")
DEADLINE_S = 300
MAX_DEPTH = 4
RARE_FIELDS = ("images.held", "log.missing", "also_on")  # absent from the rows of an ordinary server
ROUTES = (
    "GET /", "GET /explorer", "GET /explorer/terms.json", "GET /session", "GET /metrics", "GET /health/live",
    "GET /health/ready", "POST /ajax/reql/open-new-connection", "POST /ajax/reql/close-connection?conn_id=x",
)  # fmt: skip
SERVER_COMMANDS = (
    "status", "member list", "member invite", "vault list", "vault check", "backup", "backups", "verify", "drill",
    "expire --dry-run", "schedule add nightly '0 3 * * *'", "schedule list", "alerts list", "history test.t 1",
    "writes", "diff --from=index:{first} --to=latest", "undo --by=writer --since=-1h --dry-run",
    "restore --to=latest -i test.t --as=test.t=test.restored", "undrop test.gone", "branch create b", "branch list",
    "branch drop b", "dump -f {folder}/dump.tar.gz", "export -d {folder}/export", "member remove nobody",
    "restore --to=latest --vault=file://{folder}/vault --data-dir={folder}/restored", "erase test.t 1 --dry-run",
)  # fmt: skip
LOCAL_COMMANDS = (
    "version", "--help", "no-such-command", "serve --no-such-flag", "serve --config={folder}/missing.yaml",
    "log verify --json --data-dir={folder}/data", "status -c 127.0.0.1:{port}",
)  # fmt: skip


def commands(command, words="rewinddb"):
    yield f"command {words}"
    for parameter in command.params:
        if isinstance(parameter, click.Option):
            for name in (*parameter.opts, *parameter.secondary_opts):
                yield f"flag {words} {name}"
                yield from (f"flag {words} {name}={choice}" for choice in getattr(parameter.type, "choices", ()))
    if words == "rewinddb restore":  # it stands for two commands, and has no parameters of its own
        text = command.get_help(click.Context(command, info_name="restore"))
        for line in re.findall(r"^  (-\S+(?:, -\S+)*)", text, re.MULTILINE):
            yield from (f"flag {words} {name}" for name in line.split(", "))
    if isinstance(command, click.Group):
        context = click.Context(command)
        for name in command.list_commands(context):
            yield from commands(command.get_command(context, name), f"{words} {name}")


def settings(section, prefix=""):
    internal = {field.name for field in dataclasses.fields(section) if field.metadata.get("is_internal")}
    for name, kind in typing.get_type_hints(section).items():
        if name in internal:
            continue
        yield f"setting {prefix}{name}"
        for inner in (kind, *typing.get_args(kind)):
            if dataclasses.is_dataclass(inner):
                yield from settings(inner, f"{prefix}{name}.")


def python_names():
    classes = {"r": r, "db": ast.DB, "table": ast.Table}
    before = {name: set(dir(one)) for name, one in classes.items()}
    package = import_module("rewinddb")
    yield from (f"python rewinddb.{name}" for name in package.__all__)
    for name, one in classes.items():
        yield from (f"python {name}.{added}" for added in set(dir(one)) - before[name] if not added.startswith("_"))
    logging_config = (Path(package.__file__).parent / "conf/logging.yaml").read_text()
    for module, name in re.findall(r"\(\)['\"]?: *(rewinddb[\w.]+)\.(\w+)", logging_config):
        yield f"python {module}.{name}"


def fields(value, prefix="", depth=0):
    """The paths of all fields. Lists are transparent, and keys that are data, such as IDs, are left out."""
    if isinstance(value, list):
        for item in value:
            yield from fields(item, prefix, depth)
    elif isinstance(value, dict) and depth < MAX_DEPTH:
        for name, inner in value.items():
            if name.isidentifier():
                yield prefix + name
                if name != "scrubbed":  # a time that is null until the first scrub has ended
                    yield from fields(inner, f"{prefix}{name}.", depth + 1)


def run_command(main, line, extra, **values):
    words = [word.format(**values) for word in shlex.split(line)]
    result = CliRunner().invoke(main, [*words, *extra])
    yield f"exit {line}: {result.exit_code}"
    if "--json" in (*words, *extra) and result.stdout.strip():
        yield from (f"json {line}: {path}" for path in fields(json.loads(result.stdout)))


def system_tables(conn):
    """Most are unlisted, so every name that the docs or the record mention is tried."""
    texts = [file.read_text() for file in (*DOCS.glob("*.md"), RECORD) if file.exists()]
    mentioned = {
        name for text in texts for name in re.findall(r'(?:[`"](?:rethinkdb\.)?|^table )([a-z_]+)', text, re.M)
    }
    listed = SYSTEM.table_list().run(conn)
    yield from (f"listed table {name}" for name in listed)
    for name in sorted({*mentioned, *listed}):
        try:
            rows = SYSTEM.table(name).coerce_to("array").run(conn, time_format="raw")
        except errors.ReqlError as error:
            if "does not exist" in error.message:
                continue
            rows = []  # it answers requests for keys only
        yield f"table {name}"
        yield from (f"field {name}: {path}" for path in fields(rows))


def web(port):
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    for route in ROUTES:
        method, path = route.split()
        try:
            with opener.open(urllib.request.Request(f"http://127.0.0.1:{port}{path}", method=method)) as answer:
                text = answer.read().decode()
        except urllib.error.HTTPError:
            continue
        yield f"route {route}"
        if path == "/session":
            yield from (f"json {route}: {name}" for name in fields(json.loads(text)))
        if path == "/metrics":
            yield from (f"metric {name}: {kind}" for name, kind in re.findall(r"^# TYPE (\w+) (\w+)", text, re.M))
            for name, labels in re.findall(r"^(\w+)\{(.*)\}", text, re.MULTILINE):
                yield from (f"metric {name} label {label}" for label in re.findall(r'(\w+)="', labels))


def wait_until(condition):
    until_s = time.monotonic() + DEADLINE_S
    while not (found := condition()):
        if time.monotonic() > until_s:
            raise TimeoutError(condition)
        time.sleep(0.05)
    return found


@contextmanager
def _serving(data_dir, *flags):
    """Yields a connection to a new server, and its HTTP port."""
    log = data_dir.with_suffix(".log")
    ports = ("--driver-port=0", "--cluster-port=0", "--http-port=0")
    command = [sys.executable, "-m", "rewinddb", "serve", f"--data-dir={data_dir}", "--readers=0", *ports, *flags]
    with (
        log.open("wb") as output,
        subprocess.Popen([*WITHOUT_BACKUPS, *command], stdout=output, stderr=output) as server,
    ):
        try:
            wait_until(lambda: "Server ready" in log.read_text() or server.poll() is not None)
            port, http_port = (
                re.search(rf"{what} connections on port (\d+)", log.read_text())[1] for what in ("driver", "HTTP")
            )
            with r.connect("127.0.0.1", int(port)) as conn:
                yield conn, http_port
        finally:
            server.terminate()


def of_a_server(main, folder):
    with _serving(folder / "data", "--name=a") as (conn, http_port):
        port = conn.port
        yield from _of_a_running_server(main, folder, conn, http_port)
        yield from (entry for entry in _of_rare_states(main, folder, conn) if entry.endswith(RARE_FIELDS))
    for line in LOCAL_COMMANDS:
        yield from run_command(main, line, (), folder=folder, port=port)


def _is_backup_listed(vault):
    """The server lists a vault in the background."""
    inventory = vault["inventory"]
    return inventory is not None and all(inventory.get(name, True) for name in ("images", "ranges", "reaches"))


def _of_a_running_server(main, folder, conn, http_port):
    on = ("--json", "-c", f"127.0.0.1:{conn.port}")
    for name in ("t", "gone"):
        r.table_create(name).run(conn)
    yield from run_command(main, "vault add main file://{folder}/vault --keep-images=5", on, folder=folder)
    wait_until(lambda: SYSTEM.table("current_issues").count().run(conn))  # there is no backup yet
    yield from web(http_port)
    yield from (f"field current_issues: {path}" for path in fields(list(SYSTEM.table("current_issues").run(conn))))
    backup = SYSTEM.table("backups").insert({"wait": True}, return_changes=True).run(conn)["changes"][0]["new_val"]
    SYSTEM.table("users").insert({"id": "writer", "password": False}).run(conn)
    r.grant("writer", {"read": True, "write": True}).run(conn)
    with r.connect("127.0.0.1", conn.port, user="writer") as writer:
        r.table("t").insert({"id": 1}).run(writer)
    r.table_drop("gone").run(conn)
    wait_until(lambda: _is_backup_listed(SYSTEM.table("vaults").nth(0).run(conn)))
    for line in SERVER_COMMANDS:
        wait_until(lambda: SYSTEM.table("vaults").nth(0)["gap"].eq(0).run(conn))
        yield from run_command(main, line, on, folder=folder, first=backup["log_index"])
    yield from system_tables(conn)
    yield from web(http_port)


def _of_rare_states(main, folder, conn):
    """Holds a backup, makes a gap in the archived log, and gives two members a branch of the same name."""
    on = ("--json", "-c", f"127.0.0.1:{conn.port}")
    SYSTEM.table("vaults").update({"pause": True}).run(conn)  # or the archiver would fill the gap
    wait_until(lambda: SYSTEM.table("vaults").nth(0)["state"].ne("ok").run(conn))
    for segment in sorted(folder.glob("vault/log/*"))[:-1]:
        segment.unlink(missing_ok=True)
    image = SYSTEM.table("backups").nth(0)["images"][0]["image"]
    SYSTEM.table("backup_tasks").insert({"task": "hold", "image": image, "wait": True}).run(conn)
    for line in ("backups", "vault list"):
        yield from run_command(main, line, on)
    token = json.loads(CliRunner().invoke(main, ["member", "invite", *on]).stdout)["token"]
    with _serving(folder / "second", "--name=b", f"--join={token}") as (other, _):
        for member in (conn, other):
            yield from run_command(main, "branch create twice", ("-c", f"127.0.0.1:{member.port}"))
        yield from system_tables(conn)


def surface():
    entries = set(python_names())
    program = next(iter(entry_points(group="console_scripts", name="rewinddb")))
    main = program.load()
    entries |= {*commands(main), *settings(import_module("rewinddb.conf.settings").Settings)}
    with tempfile.TemporaryDirectory() as folder:
        return entries | set(of_a_server(main, Path(folder)))


if __name__ == "__main__":
    text = "".join(f"{entry}\n" for entry in sorted(surface()))
    if sys.argv[1:] == ["--record"]:
        RECORD.write_text(text)
    else:
        sys.stdout.write(text)
