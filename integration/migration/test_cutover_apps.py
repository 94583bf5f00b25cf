"""Unmodified applications run through a cutover and a rollback without a restart. Needs node and npm."""

import subprocess

import pytest
from rethinkdb import r

from integration.kit.cutovers import Front, compare, cut_over, prepared
from integration.kit.javascript import programs  # noqa: F401 - a fixture
from integration.kit.replication import source  # noqa: F401 - a fixture
from integration.kit.waiting import wait_until

pytestmark = pytest.mark.needs("npm")

# The table that shows each application's progress.
APPLICATIONS = {"queue": ("jobs", "mails"), "sessions": ("test", "session"), "orm": ("library", "Book")}


def test_job_queue_session_store_and_orm_keep_running(source, programs, tmp_path):  # noqa: F811
    with Front(tmp_path / "front", source) as front, front.connect() as conn:
        with source.connect() as there:
            if "test" not in r.db_list().run(there):
                r.db_create("test").run(there)
        running = {}
        for name in APPLICATIONS:
            command = ["node", "lasting.js", name, str(front.port)]
            pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
            running[name] = subprocess.Popen(command, cwd=programs, text=True, **pipes)
        try:
            for process in running.values():
                assert process.stdout.readline() == "ready\n", process.stderr.read()

            def newest():
                jobs, sessions, books = (r.db(db).table(table) for db, table in APPLICATIONS.values())
                found = [jobs.count(), sessions.max(r.row["session"]["turn"])["session"]["turn"], books.count()]
                return [one.run(conn) for one in found]

            names = ["library.Author", *(f"{db}.{table}" for db, table in APPLICATIONS.values())]
            prepared(conn, source, tmp_path, *names)
            for action in ("cut_over", "cut_back", "cut_over"):
                cut_over(conn, action=action)
                before = newest()
                wait_until(lambda: all(now > old + 20 for now, old in zip(newest(), before, strict=True)))  # noqa: B023
                if action == "cut_back":
                    compare(conn, *names)
            for name, process in running.items():
                _, complaints = process.communicate()
                assert process.returncode == 0, (name, complaints)
        finally:
            for process in running.values():
                process.kill()
                process.wait()
