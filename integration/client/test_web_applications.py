"""The programs of docs/web-applications.md, under the servers that the page names."""

import json
import os
import socket
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from uuid import uuid4

import pytest
import requests
from rethinkdb import r

from integration import DEADLINE_S
from tests.manual.code_blocks import read_blocks

pytestmark = pytest.mark.not_deployed("the programs choose their own server")

COMMANDS = {
    "FastAPI": "uvicorn notes_api:app --fd {}",
    "Flask": "gunicorn --preload --workers 2 --threads 4 notes_site:app --bind fd://{}",
}


@contextmanager
def serving(name, server, folder):
    """Yields the URL of a program."""
    for block in read_blocks("docs/web-applications.md"):
        (folder / block.file).write_text(block.code)
    with server.connect() as conn:
        r.table_create("notes").run(conn)
    environment = os.environ | {"RETHINKDB_DRIVER_PORT": str(server.port), "HOME": str(folder)}
    with socket.create_server(("127.0.0.1", 0)) as listener:
        command = [sys.executable, "-m", *COMMANDS[name].format(listener.fileno()).split()]
        with subprocess.Popen(command, cwd=folder, env=environment, pass_fds=[listener.fileno()]) as process:
            try:
                yield f"http://127.0.0.1:{listener.getsockname()[1]}"
            finally:
                process.terminate()


def post(url, note, **headers):
    headers = {name.replace("_", "-"): value for name, value in headers.items()}
    return requests.post(f"{url}/notes", json=note, headers=headers, timeout=DEADLINE_S).status_code


def new_note():
    return {"id": str(uuid4()), "text": "a note"}


@pytest.mark.parametrize("name", COMMANDS)
def test_requests_are_separate_repeatable_and_undoable(name, server, conn, tmp_path):
    def create_and_read(note):
        assert [post(url, note, Idempotency_Key=note["id"], X_Request_ID=note["id"]) for _ in range(2)] == [201, 201]
        return requests.get(f"{url}/notes/{note['id']}", timeout=DEADLINE_S).json()

    notes = [new_note() for _ in range(24)]
    with serving(name, server, tmp_path) as url, ThreadPoolExecutor(8) as pool:
        assert list(pool.map(create_and_read, notes)) == notes
        assert post(url, notes[0]) == 409
        r.undo(tags={"request": notes[0]["id"]}, since="-1h").run(conn)
        assert requests.get(f"{url}/notes/{notes[0]['id']}", timeout=DEADLINE_S).status_code == 404
        assert r.table("notes").count().run(conn) == len(notes) - 1


def test_events_resume_from_their_last_id(server, tmp_path):
    def first_event(last_id):
        with requests.get(f"{url}/changes", headers={"Last-Event-ID": last_id}, stream=True, timeout=60) as response:
            lines = iter(response.iter_lines(decode_unicode=True).__next__, "")
            return {name: value.strip() for name, _, value in (line.partition(":") for line in lines)}

    with serving("FastAPI", server, tmp_path) as url:
        event = {"id": None}
        for note in (new_note(), new_note()):
            post(url, note)
            event = first_event(event["id"])
            assert json.loads(event["data"])["new_val"] == note
        assert first_event("nonsense").items() >= {"event": "reset", "id": ""}.items()
