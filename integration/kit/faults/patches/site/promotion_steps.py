"""A promotion stalls at a chosen step, for as long as the file that PROMOTION_STALL names holds that step's name.

It then creates the same path with the suffix `.reached`. FAILOVER_FLAW removes the fence, the bid or the checks of
the vault's URL, to show that a test notices. CLOCK_AHEAD_S shifts the system clock. A bootstrap waits less.
"""

import os
import time
import uuid
from contextlib import suppress
from pathlib import Path

CONSTANTS = {"rewinddb.app.new_cluster.bootstrap": {"WORKER_MODULE": "patched_bootstrap", "INITIAL_BACKOFF_S": 0.5}}


def shifted(clock, per_second):
    return lambda: clock() + int(os.environ.get("CLOCK_AHEAD_S", "0")) * per_second


time.time, time.time_ns = shifted(time.time, 1), shifted(time.time_ns, 10**9)


def stall_file():
    return Path(os.environ["PROMOTION_STALL"])


def has_flaw(name):
    return os.environ.get("FAILOVER_FLAW") == name


def is_stalled(step):
    with suppress(FileNotFoundError):
        return stall_file().read_text() == step
    return False


def reach(step):
    while is_stalled(step):
        stall_file().with_suffix(".reached").touch()
        time.sleep(0.02)


def stall_before(owner, name, step):
    original = getattr(owner, name)

    def stalling(*arguments, **options):
        reach(step)
        return original(*arguments, **options)

    setattr(owner, name, stalling)


def change_claiming(module):
    write_claim = module.write_claim

    def stalling(base, name, content):
        reach("bid" if name.is_bid else "claim")
        write_claim(base, name._replace(is_bid=False) if has_flaw("bid") else name, content)
        reach("after bid" if name.is_bid else "after claim")

    module.write_claim = stalling


def change_promotion(module):
    stall_before(module.Promoter, "_replay", "replay")
    stall_before(module.SuccessorClaim, "write_label", "label")
    # Of two claims with one number, the greater ID is the newer. That is the dangerous order for a late candidate.
    module.uuid4 = lambda: f"{'fff' if is_stalled('bid') else ''}{str(uuid.uuid4())[3 * is_stalled('bid') :]}"


def change_fence(module):
    on_claim = module.Fence.on_claim
    module.Fence.on_claim = lambda *arguments: None if has_flaw("fence") else on_claim(*arguments)


def change_drill(module):
    find = module._find_location
    module._find_location = lambda vault, url: vault if has_flaw("drill") else find(vault, url)


def change_verification(module):
    find = module.find_misdirection
    module.find_misdirection = lambda vault: "" if has_flaw("drill") else find(vault)


CHANGES = {
    "rewinddb.backup.recovery.checks.drill": change_drill,
    "rewinddb.backup.vault_jobs": change_verification,
    "rewinddb.backup.vaults.archiving.claiming": change_claiming,
    "rewinddb.app.standby.promotion": change_promotion,
    "rewinddb.backup.service.succession.fence": change_fence,
}
