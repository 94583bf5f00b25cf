"""Ends the wait for a vault that does not respond at all, such as a directory on a lost network file system.

A worker may be silent for minutes while it sorts or transfers data, so the stall timeout is long. Meanwhile other jobs
would queue behind it, and other sources of history stay untried. A probe distinguishes the two cases, as it does inside
the clients of remote stores (`stores/deadlines`).
"""

from typing import Any, Final, Never

from rewinddb.backup.stores.deadlines import PROBE_AFTER_S, PROBE_TIMEOUT_S
from rewinddb.backup.vault_requests import ProbeVault
from rewinddb.backup.vaults.format.access import VaultRef
from rewinddb.server.jobs.launcher import Worker, WorkerLauncher

CHECK_INTERVAL_S: Final = 1.0


def kill_if_vault_hangs(launcher: WorkerLauncher, worker: Worker[Any, Any], vault: VaultRef) -> None:
    """Probes the vault whenever the worker is silent, and kills the worker if the probe gets no response either.

    The probe's own start does not count against the vault: it may take many seconds on a busy machine.
    """
    probe: Worker[None, Never] | None = None
    silent_s, output_s = 0.0, worker.last_output_s  # counted in checks, which excludes a pause of this process
    is_probe_starting = False

    def on_probe_request(_: object) -> None:
        nonlocal is_probe_starting
        is_probe_starting = False

    def check() -> None:
        nonlocal probe, silent_s, output_s, is_probe_starting
        if probe is None or not is_probe_starting:
            silent_s += CHECK_INTERVAL_S
        if worker.done.called or worker.last_output_s != output_s or (probe is not None and probe.done.called):
            if probe is not None:
                probe.kill("Its result is no longer needed.")
            probe, silent_s, output_s = None, 0.0, worker.last_output_s
        elif silent_s >= PROBE_AFTER_S + PROBE_TIMEOUT_S:
            worker.kill(f"No response for {silent_s:.0f} seconds: the vault seems to hang.", is_of_source=True)
        elif silent_s >= PROBE_AFTER_S and probe is None:
            is_probe_starting = True
            probe = launcher.start(ProbeVault(vault=vault), on_progress=on_probe_request)
            probe.done.addErrback(lambda failure: None)  # an error is a response too
        if probe is not None or not worker.done.called:
            launcher.call_later(CHECK_INTERVAL_S, check)

    launcher.call_later(CHECK_INTERVAL_S, check)
