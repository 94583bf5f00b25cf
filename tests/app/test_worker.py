"""A child process tells how its job ended, whatever ends it, and leaves processor and disk to the server."""

import os
import signal
from types import SimpleNamespace

import pytest

from rewinddb.app import worker
from rewinddb.backup import vault_jobs
from rewinddb.backup.vaults.vault import Vault


@pytest.fixture
def run(monkeypatch):
    """Does a job as the process would; its exit code, the events, and how much it stands back."""
    monkeypatch.setattr(worker.signal, "signal", lambda *_: None)
    monkeypatch.setattr(worker.shutil, "which", lambda name: None)
    niceness = []
    kept = {name: getattr(worker.os, name) for name in ("SCHED_BATCH", "sched_param") if hasattr(worker.os, name)}
    scheduled = {"sched_setscheduler": lambda *_: niceness.append("in batches")}
    monkeypatch.setattr(worker, "os", SimpleNamespace(nice=niceness.append, **kept, **scheduled))

    def run(**job):
        said = []
        line = SimpleNamespace(job=job, send_event=lambda event, **fields: said.append((event, fields)))
        monkeypatch.setattr(worker, "ServerPipe", lambda: line)
        niceness.clear()
        return worker.main(), said, niceness

    return run


def test_a_job_that_is_done_gives_its_result(run, tmp_path):
    vault = Vault(f"file://{tmp_path}/vault")
    vault.claim("c1", 1)
    code, [(event, fields)], niceness = run(job="look", vault={"name": "main", "url": vault.url}, is_known=True)
    assert (code, event, fields["result"]["images"]) == (0, "done", [])
    assert niceness[0] == worker.NICENESS


def test_every_error_is_told_and_who_is_to_blame(run, tmp_path, monkeypatch):
    (tmp_path / "empty").mkdir()
    code, [(event, fields)], _ = run(
        job="look", vault={"name": "main", "url": f"file://{tmp_path}/empty"}, is_known=True
    )
    assert (code, event, fields["kind"]) == (1, "failed", "PlaceLost")
    code, [(event, fields)], _ = run(job="cook")
    assert (code, event, fields["message"]) == (1, "failed", "There is no job 'cook'.")
    monkeypatch.setattr(vault_jobs, "look", lambda job, line: [][7])  # as damaged data may have it
    code, [(event, fields)], _ = run(job="look")
    assert (code, event, fields["message"]) == (1, "failed", "IndexError: list index out of range")
    assert fields["is_of_source"]


@pytest.mark.parametrize(("job", "expected"), [("ship", 1), ("bring_back", 4), ("verify", 10)])
def test_who_is_waited_for_stands_back_less(run, job, expected):
    _, _, niceness = run(job=job)
    assert niceness[0] == expected and ("in batches" in niceness) == (expected == worker.NICENESS)


def test_the_disk_goes_to_the_server_and_signals_are_left_to_it(run, monkeypatch):
    """Also where the system refuses to lower it, or has no batches."""
    called, heard = [], {}

    def refuse(command, check, capture_output):
        assert capture_output and not check, "what it prints would be taken for an event"
        called.append(command)

    monkeypatch.setattr(worker.signal, "signal", heard.__setitem__)
    monkeypatch.setattr(worker.shutil, "which", lambda name: f"/bin/{name}")
    monkeypatch.setattr(worker, "subprocess", SimpleNamespace(run=refuse))
    monkeypatch.setattr(worker, "os", SimpleNamespace(nice=lambda by: None, getpid=os.getpid))
    monkeypatch.setattr(vault_jobs, "look", lambda job, line: {"of": job["job"]})
    assert run(job="look")[:2] == (0, [("done", {"result": {"of": "look"}})])
    assert called == [["/bin/ionice", "-c", "2", "-n", "7", "-p", str(os.getpid())]]
    assert heard == dict.fromkeys((signal.SIGINT, signal.SIGTERM, signal.SIGHUP), signal.SIG_IGN)


def test_where_an_unforeseen_error_arose_is_printed_for_the_log(run, monkeypatch, capsys):
    monkeypatch.setattr(vault_jobs, "look", lambda job, line: [][7])
    run(job="look")
    printed = capsys.readouterr()
    assert "Traceback" in printed.err and printed.out == ""
