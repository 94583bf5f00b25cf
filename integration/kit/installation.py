"""Installs RewindDB into new virtual environments, and uses it there as a user would."""

import json
import os
import subprocess
import sys

from rethinkdb import r

from integration import ROOT
from rewinddb.app.server_process import ServerProcess

CONSTRAINTS = ROOT / "deploy/constraints.txt"
ORDERS = r.db("shop").table("orders")
ROWS = [{"id": number, "price": number * 7} for number in range(10)]
PROGRAM = """
import json, sys
{}
{}
conn = r.connect(port=int(sys.argv[1]))
shop = r.db("shop")
print(json.dumps([shop.table("orders").order_by("id").run(conn), list(shop.backups()["id"].run(conn))]))
"""


def run(*command, **options):
    """Runs a command that must succeed, and returns its output."""
    done = subprocess.run([*map(str, command)], capture_output=True, text=True, check=False, **options)
    assert done.returncode == 0, f"{command}\n{done.stdout}\n{done.stderr}"
    return done.stdout


def install(directory, *arguments, constraints=CONSTRAINTS):
    """Runs `pip install` for a new environment in `directory`, and returns the directory of its commands."""
    commands = directory / "env/bin"
    run(sys.executable, "-m", "venv", "--clear", "--without-pip", commands.parent, cwd=directory)
    pip = sys.executable, "-m", "pip", "--python", commands / "python"
    pinned = dict.fromkeys(("PIP_CONSTRAINT", "PIP_BUILD_CONSTRAINT"), constraints.as_uri())
    run(*pip, "install", "-q", "--no-compile", *arguments, cwd=directory, env=os.environ | pinned | {"PYTHONPATH": ""})
    return commands


def install_quickly(directory, source, constraints):
    """As `install`, but with uv, which links cached packages. For tests whose subject is not the installation."""
    uv, pinned = (sys.executable, "-m", "uv", "--quiet"), ("-c", constraints, "-b", constraints)
    options = {"cwd": directory, "env": os.environ | {"PYTHONPATH": "", "UV_NATIVE_TLS": "1"}}
    run(*uv, "venv", "--clear", "--python", sys.executable, "env", **options)
    run(*uv, "pip", "install", "--python", "env", *pinned, source, **options)


def check_backup_and_restore(commands, directory):
    """The working directory has a user's own `model.py`, `server.py` and `conf/`, which must never be imported."""
    project, vault = directory / "project", (directory / "vault").as_uri()
    (project / "conf").mkdir(parents=True)
    for name in ("model.py", "server.py", "backup.py", "json.py", "conf/__init__.py"):
        (project / name).write_text("raise SystemExit('a file of the user was imported')\n")
    environment = os.environ | {"PYTHONPATH": ""}

    def rewinddb(*words):
        return run(commands / "rewinddb", *words, cwd=project, env=environment)

    def serve(name):
        return ServerProcess(project / name, command=[str(commands / "rewinddb")], cwd=project, environment=environment)

    with serve("data") as server:
        conn, address = server.connect(), f"--connect=127.0.0.1:{server.port}"
        r.db_create("shop").run(conn)
        r.db("shop").table_create("orders").run(conn)
        ORDERS.insert(ROWS).run(conn)
        rewinddb("vault", "add", "main", vault, address)
        backup = json.loads(rewinddb("backup", "--json", address))
        r.db("shop").table_drop("orders").run(conn)
        rewinddb("undrop", "shop.orders", address)
        rewinddb("dump", "-f", "dump.tar.gz", "-e", "shop", address)
        imports = "import rewinddb", "from rethinkdb import r"
        for program in (PROGRAM.format(*imports), PROGRAM.format(*reversed(imports))):
            found = run(commands / "python", "-P", "-c", program, server.port, cwd=project, env=environment)
            rows, backups = json.loads(found)
            assert rows == ROWS and backup["id"] in backups
        assert server.stop() == 0

    rewinddb("restore", "--to", f"index:{backup['log_index']}", "--vault", vault, "--data-dir", "restored")
    with serve("restored") as server, server.connect() as conn:
        assert ORDERS.order_by("id").run(conn) == ROWS
        r.db_drop("shop").run(conn)
        rewinddb("restore", "dump.tar.gz", f"--connect=127.0.0.1:{server.port}")
        assert ORDERS.order_by("id").run(conn) == ROWS
