"""RewindDB installs from a git URL and works with the oldest libraries that it allows; its libraries have wheels."""

import json
import os
import re
import shutil
import sys
import tomllib
from pathlib import Path

import pytest

from integration import ROOT
from integration.kit.installation import CONSTRAINTS, check_backup_and_restore, install, run
from integration.kit.stores import BUCKET, azure, gcs, s3, sftp, use_a_vault  # noqa: F401
from integration.kit.vaults import add_vault
from tests.backup.sftp_server import PASSWORD

EXTRAS = ("s3", "sftp", "gcs", "azure")
# The second thread decodes an order while the first one still resolves the annotation of its item.
FIRST_DECODING_IN_TWO_THREADS = """
import threading, time, msgspec

is_resolving = threading.Event()

def slow_int():
    is_resolving.set()
    time.sleep(0.3)
    return int

class Item(msgspec.Struct):
    count: "slow_int()"

class Order(msgspec.Struct):
    item: Item

def decode():
    print(msgspec.msgpack.decode(msgspec.msgpack.encode(Order(Item(7))), type=Order).item.count, end="")

threading.Thread(target=decode).start()
is_resolving.wait()
decode()
"""


def lowest_versions():
    """The lowest version of each library that pyproject.toml allows, as pip's constraints."""
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    lines = project["dependencies"] + [line for extra in EXTRAS for line in project["optional-dependencies"][extra]]
    return "\n".join(re.sub(r"\[.*?\]|,<[\d.]+", "", line).replace(">=", "==") for line in lines)


@pytest.mark.parametrize("platform", ["x86_64-manylinux_2_36", "aarch64-manylinux_2_36", "aarch64-apple-darwin"])
def test_dependencies_have_wheels(platform):
    """Resolves the pinned versions for each platform of docs/install.md, from wheels alone, except S2 on ARM64."""
    target = f"--python={sys.executable}", f"--python-platform={platform}", "--no-binary=s2-py"
    command = sys.executable, "-m", "uv", "pip", "compile", "pyproject.toml", "--only-binary=:all:", *target
    pins = run(*command, "-c", CONSTRAINTS.as_uri(), cwd=ROOT, env=os.environ | {"MACOSX_DEPLOYMENT_TARGET": "15.0"})
    assert len(re.findall(r"^(s2-py|s2geometry)==", pins, re.MULTILINE)) == 1


@pytest.fixture(scope="module")
def lowest(tmp_path_factory):
    """RewindDB and its extras from a git URL, with the oldest libraries that they allow."""
    directory = tmp_path_factory.mktemp("lowest")
    (directory / "lowest.txt").write_text(lowest_versions())
    package = f"rewinddb[{','.join(EXTRAS)}] @ git+file://localhost{ROOT}"  # older pip requires a host
    return install(directory, package, constraints=directory / "lowest.txt")


@pytest.mark.not_deployed("it runs another installation")
@pytest.mark.needs("npm")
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
def test_make_takes_the_interpreter_from_uv(tmp_path):
    """Here, uv finds one that has another name. Elsewhere, it would download one."""
    (programs := tmp_path / "bin").mkdir()
    found = {name: shutil.which(name) for name in ("cat", "find", "make", "nproc")}
    found |= {"uv": Path(sys.executable).with_name("uv"), "python3": Path(sys.executable).resolve()}
    for name, path in found.items():
        (programs / name).symlink_to(path)
    python = tmp_path / "environment/bin/python"
    make = ("make", "-C", ROOT, python, f"VENV={python.parents[1]}")
    assert "with uv run" in run("env", "-i", f"PATH={programs}", f"HOME={tmp_path}", "UV_OFFLINE=1", *make)
    assert run(python, "--version") == run(sys.executable, "--version")


def test_lowest_versions_back_up_and_restore(lowest, tmp_path):
    check_backup_and_restore(lowest, tmp_path)


@pytest.mark.timeout(600)  # libraries are fetched
def test_lowest_versions_decode_a_new_type_in_two_threads(lowest, tmp_path):
    """The threads that read a vault in parallel can meet a type for the first time together."""
    assert run(lowest / "python", "-c", FIRST_DECODING_IN_TWO_THREADS, cwd=tmp_path) == "77"
