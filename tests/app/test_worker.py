"""The worker entry point reports how every job ended, yields to the server, and exits with it."""

import asyncio
import json
import os
import signal
import subprocess
import time
from queue import SimpleQueue
from typing import Never, NoReturn, get_args, get_type_hints

import psutil
import pytest
import pytest_twisted

from rewinddb.app import worker
from rewinddb.backup.vault_requests import CaptureImage, ListVault, ProbeVault
from rewinddb.backup.vaults.archiving.writers import ServerJob
from rewinddb.backup.vaults.format.access import VaultMissing, VaultRef, access_for_url
from rewinddb.server.jobs.launcher import COMMAND, WorkerFailed, WorkerLauncher
from rewinddb.server.jobs.messages import encode_line, message_types, to_wire
from tests.backup.vault_kit import OfflineVault


def run_job(request):
    sent = []
    return worker.run_job(request, sent.append, SimpleQueue()), *sent


@pytest.mark.parametrize("kind", worker.JOBS)
def test_handler_agrees_with_its_request(kind):
    """A type checker sees each end of a job, but not that the two ends match."""
    handler = worker.load_handler(kind)
    request_type, pipe_type, result_type = get_type_hints(handler).values()
    declared = message_types(request_type)
    assert request_type.__struct_config__.tag == kind
    assert get_args(pipe_type) == (declared.event, declared.command)
    assert result_type in (declared.result, NoReturn, Never)


def test_job_settings_name_known_jobs():
    assert {*worker.NICENESS_OF, *worker.LAZY_IMPORTS} <= set(worker.JOBS)


def test_unknown_job_fails():
    code, failed = run_job({"job": "dance"})
    assert code == 1 and "dance" in failed.message and not failed.is_of_source


def test_unexpected_exception_is_blamed_on_the_source(monkeypatch, capsys):
    monkeypatch.setattr(VaultRef, "open", lambda ref, **options: [][7])
    code, failed = run_job(to_wire(ListVault(vault=VaultRef(access_for_url("memory://vault")))))
    assert code == 1 and "IndexError" in failed.message and failed.is_of_source
    assert "Traceback" in capsys.readouterr().err


@pytest.mark.slow
@pytest_twisted.ensureDeferred
async def test_forked_worker_returns_its_result_or_error(tmp_path):
    OfflineVault(f"file://{tmp_path}").claim("c", 1)
    request = ListVault(vault=VaultRef(access_for_url(f"file://{tmp_path}"), is_known=True))
    launcher = WorkerLauncher(asyncio.get_event_loop(), time.monotonic)
    assert (await launcher.start(request).done).cluster_id == "c"
    (tmp_path / "vault.json").unlink()
    with pytest.raises(WorkerFailed) as caught:
        await launcher.start(request).done
    assert caught.value.kind == VaultMissing.__name__
    launcher.stop()


@pytest.mark.slow
def test_worker_is_niced_ignores_signals_and_exits_with_its_input(tmp_path):
    request = CaptureImage(
        vault=VaultRef(access_for_url(f"file://{tmp_path}")), cluster_id="c", writer=ServerJob(tmp_path)
    )
    with subprocess.Popen(COMMAND, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0) as process:
        process.stdin.write(encode_line(request))
        assert json.loads(process.stdout.readline())["label"]["cluster_id"] == "c"
        assert os.getpriority(os.PRIO_PROCESS, process.pid) == min(os.nice(0) + worker.NICENESS, 19)
        for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
            process.send_signal(number)
        process.stdin.close()
        assert process.wait(60) == worker.EXIT_ORPHANED


@pytest.mark.slow
@pytest.mark.parametrize(("url", "client"), [("s3://bucket/vault", "s3fs"), ("sftp://127.0.0.1/vault", "asyncssh")])
@pytest_twisted.ensureDeferred
async def test_jobs_share_one_import_of_a_stores_client(url, client, tmp_path, capfd, caplog):
    """The jobs fail on their missing options, after they have asked for the client and before any request."""
    request = ProbeVault(vault=VaultRef(access_for_url(url, options_file=str(tmp_path / "missing"))))
    launcher = WorkerLauncher(asyncio.get_event_loop(), time.monotonic, (COMMAND[0], "-X", "importtime", *COMMAND[1:]))
    others = set(psutil.Process().children())
    for _ in range(2):
        with pytest.raises(WorkerFailed, match="cannot be read"):
            await launcher.start(request).done
    [fork_server] = set(psutil.Process().children()) - others
    assert fork_server.num_threads() == 1
    launcher.stop()
    assert f" {client}." in capfd.readouterr().err and f" {client}." not in caplog.text
