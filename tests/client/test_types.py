"""mypy and pyright, as an application runs them: they reject wrong queries, and accept the manual's examples."""

import json
import re
import subprocess
import sys

import pytest

from tests.manual.code_blocks import ROOT, read_blocks
from tests.manual.pages import written_pages

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]

PROGRAM = """
from dataclasses import dataclass
from typing import Any, TypedDict, assert_type

import rewinddb
from rethinkdb import errors, r


@dataclass
class Task:
    id: str
    done: bool


class Note(TypedDict):
    text: str


tasks, notes = rewinddb.table("tasks", Task), rewinddb.table("notes", Note)


def blocking(client: rewinddb.Client) -> None:
    assert_type(tasks.get("a").run(client), Task | None)
    assert_type(tasks.filter(lambda row: row["done"]).order_by("id")[:3].run(client, deadline=2), list[Task])
    assert_type(tasks.get_all("a", index="id")[0].run(client), Task)
    assert_type(tasks.count().run(client), int)
    assert_type(tasks.group("done").count().run(client), Any)
    assert_type(tasks.insert([Task("a", True)]).run(client, idempotency_key="a")["inserted"], int)
    assert_type(next(client.stream(notes)), Note)
    for change in client.watch(tasks.get("a"), after=None):
        assert_type(change["new_val"], Task | None)
    r.tabel("tasks")  # wrong
    rewinddb.Clinet()  # wrong
    rewinddb.Client(cafile="ca.pem")  # wrong
    tasks.fliter({})  # wrong
    tasks.run(client, atomc=True)  # wrong
    tasks.run(client, noreply=True)  # wrong
    tasks.insert(Task("a", True), conflcit="update")  # wrong
    client.watch(tasks, include_inital=True)  # wrong
    tasks.insert({"id": "a"})  # wrong
    notes.insert({"text": 1})  # wrong
    print(tasks.get("a").run(client).done)  # wrong
    print(r.table("tasks").get("a").run(client)["done"])  # wrong


async def asynchronous(client: rewinddb.AsyncClient) -> None:
    try:
        assert_type(await tasks.get("a").run(client), Task | None)
    except rewinddb.OutcomeUnknownError as error:
        assert_type(error.idempotency_key, str | None)
    except (errors.ReqlTimeoutError, r.ReqlOpFailedError) as error:
        assert_type(error.message, str)
    async with client.watch(tasks) as feed:
        async for change in feed:
            assert_type(change["old_val"], Task | None)
    await tasks.run(await r.connect(), noreply=True)
    tasks.get("a").delete().run(client)  # wrong
    print(tasks.count().run(client) + 1)  # wrong
"""
SESSION = "from rethinkdb import r\nconn = r.connect()\n"  # docs/contents.md says that every page has these
MYPY_SETTINGS = """
[mypy]
check_untyped_defs = true
disable_error_code = var-annotated
[mypy-boto3]
ignore_missing_imports = true
"""


def mypy(folder):
    (folder / "mypy.ini").write_text(MYPY_SETTINGS)
    done = subprocess.run([sys.executable, "-m", "mypy", "."], cwd=folder, capture_output=True, text=True)
    assert done.returncode < 2, done.stdout + done.stderr
    return re.findall(r"^(?:\S*/)?(\S+?):(\d+): error: (.*)", done.stdout, re.MULTILINE)


def pyright(folder):
    command = [sys.executable, "-m", "pyright", "--outputjson", "--pythonpath", sys.executable]
    found = json.loads(subprocess.run(command, cwd=folder, capture_output=True, text=True).stdout)["generalDiagnostics"]
    errors = [one for one in found if one["severity"] == "error"]
    return [(one["file"].rpartition("/")[2], one["range"]["start"]["line"] + 1, one["message"]) for one in errors]


def write_examples(folder):
    for page in written_pages():
        blocks = [block for block in read_blocks(page) if block.language == "python"]
        for block in blocks:
            if block.file:
                (folder / block.file.rpartition("/")[2]).write_text(
                    block.code if "import " in block.code else SESSION + block.code
                )
        session = SESSION + "".join(block.code for block in blocks if not block.file)
        (folder / f"page_{re.sub(r'\W', '_', page)}.py").write_text(session)


@pytest.mark.parametrize("check", [mypy, pytest.param(pyright, marks=pytest.mark.needs("node"))])
def test_only_the_wrong_lines_are_rejected(check, tmp_path):
    write_examples(tmp_path)
    (tmp_path / "program.py").write_text(PROGRAM)
    (tmp_path / "stubs").mkdir()
    for stub in (ROOT / "src/rethinkdb-stubs").glob("*.pyi"):  # in site-packages, their own errors are not reported
        (tmp_path / "stubs" / stub.name).write_text(stub.read_text())
    assert len(list(tmp_path.glob("page_*"))) > 50

    wrong = {number for number, line in enumerate(PROGRAM.splitlines(), 1) if line.endswith("# wrong")}
    errors = check(tmp_path)
    assert [error for error in errors if error[0] != "program.py" or int(error[1]) not in wrong] == []
    assert {int(line) for _, line, _ in errors} == wrong
