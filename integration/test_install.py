"""RewindDB installed outside a checkout, as a user has it: from a wheel and from a git URL.

The directory in which its commands run holds a user's own `model.py`, `server.py` and `conf/`, and none of them
may ever be imported.
"""

import json
import os
import re
import subprocess
import sys
import tarfile
import tomllib
import zipfile

import pytest
from packaging.requirements import Requirement

from integration import ROOT
from integration.backup_kit import add_vault
from integration.store_kit import BUCKET, azure, gcs, s3, sftp, use_a_vault  # noqa: F401
from rewinddb.app.server_process import ServerProcess
from tests.backup.sftp_server import PASSWORD

EXTRAS = ("s3", "sftp", "gcs", "azure")
PROGRAM = """
import sys
{first}
{second}
conn = r.connect(port=int(sys.argv[1]))
print(r.db("shop").table("orders").count().run(conn), len(list(r.db("shop").backups().run(conn))))
"""


def run(*command, cwd, env=None, **options):
    done = subprocess.run(
        [*map(str, command)], cwd=cwd, env=env, capture_output=True, text=True, check=False, **options
    )
    assert done.returncode == 0, f"{command}\n{done.stdout}\n{done.stderr}"
    return done.stdout


@pytest.fixture(scope="module")
def wheel(tmp_path_factory):
    folder = tmp_path_factory.mktemp("wheel")
    run("git", "clone", "-q", ROOT, folder / "clone", cwd=folder)  # building leaves files behind
    run(sys.executable, "-m", "pip", "wheel", "-q", "--no-deps", "-w", folder, folder / "clone", cwd=folder)
    return next(folder.glob("*.whl"))


def test_wheel_has_one_package_and_service_files(wheel):
    names = zipfile.ZipFile(wheel).namelist()
    beside = {name.partition(".data/data/share/rewinddb/")[2] for name in names if ".data/" in name}
    page = (ROOT / "docs/deployment.md").read_text()
    named = set(re.findall(r"/opt/rewinddb/share/rewinddb/([\w.]+)", page))
    assert {"rewinddb.service", "single.yaml"} <= named
    assert named | {"prometheus.yml", "alerts.yml", "logging.yaml"} <= beside
    assert {name.split("/")[0] for name in names if ".dist-info/" not in name and ".data/" not in name} == {"rewinddb"}
    assert {"rewinddb/conf/single.yaml", "rewinddb/proxy/http.py", "rewinddb/cli/main.py"} <= set(names)
    assert "rewinddb/moved_modules.txt" in names


def test_sdist_has_the_files_that_readme_links(wheel, tmp_path):
    build = "import setuptools.build_meta as backend; print(backend.build_sdist('.'))"
    archive = run(sys.executable, "-c", build, cwd=wheel.parent / "clone").splitlines()[-1]
    with tarfile.open(wheel.parent / "clone" / archive) as source:
        names = {name.partition("/")[2] for name in source.getnames()}
    linked = re.findall(r"\]\((?!https:)([^)#]+)", (ROOT / "README.md").read_text())
    assert len(linked) > 10
    assert {name.rstrip("/") for name in linked} | {"deploy/rewinddb.service", "deploy/Dockerfile"} <= names


def lowest_versions():
    """The lowest version of each library that pyproject.toml allows, as pip's constraints."""
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    lines = project["dependencies"] + [line for extra in EXTRAS for line in project["optional-dependencies"][extra]]
    return "\n".join(re.sub(r"\[.*?\]", "", line).replace(">=", "==") for line in lines)


def test_dependencies_have_arm64_wheels():
    lines = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["dependencies"]
    machine = {"platform_machine": "aarch64", "platform_system": "Linux", "sys_platform": "linux"}
    names = {
        requirement.name
        for requirement in map(Requirement, lines)
        if requirement.marker is None or requirement.marker.evaluate(machine)
    }
    assert "s2-py" in names
    assert "s2geometry" not in names


def create_environment(directory):
    """Creates a virtual environment, and returns the command that installs into it."""
    run(sys.executable, "-m", "venv", "--without-pip", directory / "env", cwd=directory)
    return sys.executable, "-m", "pip", "--python", directory / "env" / "bin" / "python", "install", "-q"


@pytest.fixture(scope="module")
def newest(tmp_path_factory, wheel):
    """RewindDB from a wheel, with the libraries of the environment that runs the tests."""
    directory = tmp_path_factory.mktemp("newest")
    run(*create_environment(directory), "--no-deps", wheel, cwd=directory)
    home = next((directory / "env" / "lib").glob("*/site-packages"))
    (home / "libraries.pth").write_text("\n".join(path for path in sys.path if path.endswith("site-packages")))
    return directory / "env" / "bin"


@pytest.fixture(scope="module")
def lowest(tmp_path_factory):
    """RewindDB and its extras from a git URL, with the oldest libraries that they allow."""
    directory = tmp_path_factory.mktemp("lowest")
    (directory / "lowest.txt").write_text(lowest_versions())
    package = f"rewinddb[{','.join(EXTRAS)}] @ git+file://localhost{ROOT}"  # older pip requires a host
    run(*create_environment(directory), "-c", directory / "lowest.txt", package, cwd=directory)
    return directory / "env" / "bin"


@pytest.fixture(params=["newest", "lowest"])
def installed(request):
    return request.getfixturevalue(request.param)


@pytest.mark.timeout(900)  # libraries are fetched
@pytest.mark.parametrize("kind", ["directory", *EXTRAS])
def test_vault_works_with_the_lowest_versions(request, start, lowest, tmp_path, kind):
    url, options = f"file://{tmp_path}/vault", {}
    if kind == "s3":
        url, (options, _) = f"s3://{BUCKET}/vault", request.getfixturevalue(kind)
    elif kind == "sftp":
        url, options = request.getfixturevalue(kind).url(tmp_path / "far"), {"password": PASSWORD, "known_hosts": None}
    elif kind == "gcs":
        url, options = f"gs://{BUCKET}/vault", request.getfixturevalue(kind)
    elif kind == "azure":
        url, options = f"abfs://{BUCKET}/vault", request.getfixturevalue(kind)
        create = f"import adlfs; adlfs.AzureBlobFileSystem(**{options}).mkdir({BUCKET!r})"
        run(lowest / "python", "-c", create, cwd=tmp_path)
    (tmp_path / "options.json").write_text(json.dumps(options))
    server = start(command=(str(lowest / "rewinddb"),), cwd=tmp_path)
    conn = server.connect()
    add_vault(conn, url, options_file=str(tmp_path / "options.json"))
    use_a_vault(conn)
    for words in (["backups"], ["vault", "check"]):
        run(lowest / "rewinddb", *words, "-c", f"127.0.0.1:{server.port}", cwd=tmp_path)
    assert "Traceback" not in server.output


@pytest.mark.timeout(600)  # libraries are fetched
def test_installed_package_backs_up_and_restores(installed, tmp_path):
    folder = tmp_path / "project"
    (folder / "conf").mkdir(parents=True)
    for name in ("model.py", "server.py", "backup.py", "json.py", "conf/__init__.py"):
        (folder / name).write_text("raise SystemExit('a file of the user was imported')\n")
    environment = {**os.environ, "PYTHONPATH": ""}
    command = installed / "rewinddb"

    def rewinddb(*words):
        return run(command, *words, "-c", f"127.0.0.1:{server.port}", cwd=folder, env=environment)

    with ServerProcess(folder / "data", command=(str(command),), cwd=folder, environment=environment) as server:
        conn = server.connect()
        from rethinkdb import r

        r.db_create("shop").run(conn)
        r.db("shop").table_create("orders").run(conn)
        r.db("shop").table("orders").insert([{"id": number} for number in range(10)]).run(conn)
        rewinddb("vault", "add", "main", f"file://{tmp_path}/vault")
        assert "successful" in rewinddb("backup")
        r.db("shop").table_drop("orders").run(conn)
        rewinddb("undrop", "shop.orders")
        rewinddb("dump", "-f", folder / "dump.tar.gz")
        assert (folder / "dump.tar.gz").stat().st_size > 0
        for order in (("import rewinddb", "from rethinkdb import r"), ("from rethinkdb import r", "import rewinddb")):
            program = PROGRAM.format(first=order[0], second=order[1])
            found = run(installed / "python", "-P", "-c", program, server.port, cwd=folder, env=environment)
            assert re.fullmatch(r"\d+ 1\n", found), found
        assert server.stop() == 0
