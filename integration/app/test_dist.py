"""The sdist and the wheel of `make dist`, and a source ZIP, each installed outside the checkout."""

import json
import re
import shutil
import sys
import tarfile
import zipfile

import pytest
from packaging.utils import canonicalize_name

from integration import ROOT
from integration.kit.installation import CONSTRAINTS, check_backup_and_restore, install, run
from rewinddb.server import VERSION

pytestmark = pytest.mark.release

WHEEL = ROOT / f"dist/rewinddb-{VERSION}-py3-none-any.whl"
CLIENT = ROOT / f"dist/rewinddb_client-{VERSION}-py3-none-any.whl"
SDIST = ROOT / f"dist/rewinddb-{VERSION}.tar.gz"


@pytest.fixture(scope="module", autouse=True)
def _packages():
    run("make", "dist", cwd=ROOT)


def test_wheel_has_one_package_and_service_files():
    names = zipfile.ZipFile(WHEEL).namelist()
    beside = {name.partition(".data/data/share/rewinddb/")[2] for name in names if ".data/" in name}
    page = (ROOT / "docs/deployment.md").read_text()
    named = set(re.findall(r"/opt/rewinddb/share/rewinddb/([\w.]+)", page))
    assert {"rewinddb.service", "production.yaml"} <= named
    assert named | {"single.yaml", "prometheus.yml", "alerts.yml", "logging.yaml"} <= beside
    packages = {name.split("/")[0] for name in names if ".dist-info/" not in name and ".data/" not in name}
    assert packages == {"rewinddb", "rethinkdb-stubs"}
    assert {"rewinddb/conf/single.yaml", "rewinddb/proxy/web/http.py", "rewinddb/cli/main.py"} <= set(names)
    assert "rewinddb/py.typed" in names
    of_client = {name for name in zipfile.ZipFile(CLIENT).namelist() if ".dist-info/" not in name}
    assert {"rewinddb/client/blocking.py", "rethinkdb-stubs/py.typed"} < of_client < set(names)
    assert "rewinddb/cli/main.py" not in of_client


def test_sdist_has_the_files_that_readme_links():
    with tarfile.open(SDIST) as source:
        names = {name.partition("/")[2] for name in source.getnames()}
    linked = re.findall(r"\]\((?!https:)([^)#]+)", (ROOT / "README.md").read_text())
    assert len(linked) > 10
    assert {name.rstrip("/") for name in linked} | {"deploy/rewinddb.service", "deploy/Dockerfile"} <= names


@pytest.mark.parametrize("kind", ["wheel", "sdist", "zip"])
def test_installed_package_names_its_commit_backs_up_and_restores(kind, tmp_path):
    package = {"wheel": WHEEL, "sdist": SDIST, "zip": tmp_path / "source.zip"}[kind]
    commit = run("git", "rev-parse", "HEAD", cwd=ROOT)[:8]
    if kind == "zip":
        run("git", "archive", "--prefix=rewinddb/", "--output", package, "HEAD", cwd=ROOT)
    elif run("git", "status", "--porcelain", "--untracked-files=no", cwd=ROOT):
        commit += "-dirty"
    commands = install(tmp_path, package)
    assert run(commands / "rewinddb", "version", cwd=tmp_path).endswith(f", commit {commit}\n")
    check_backup_and_restore(commands, tmp_path)


def test_make_install_takes_the_tested_libraries_and_leaves_the_clone_behind(tmp_path):
    clone, environment = tmp_path / "rewinddb", tmp_path / "rewinddb-env"
    run("git", "clone", "--quiet", ROOT, clone)
    run("make", "-C", clone, "install", f"VENV={environment}", f"PYTHON={sys.executable}")
    shutil.rmtree(clone)
    tested = {line.partition(" ")[0] for line in CONSTRAINTS.read_text().splitlines()}
    listed = json.loads(run(environment / "bin/pip", "list", "--format=json", "--exclude=pip", "--exclude=setuptools"))
    installed = {f"{canonicalize_name(one['name'])}=={one['version']}" for one in listed}
    assert installed - tested == {f"rewinddb=={VERSION}"} and any(line.startswith("s3fs==") for line in installed)
    check_backup_and_restore(environment / "bin", tmp_path)
