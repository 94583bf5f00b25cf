"""A short run of the randomized cutover test; `python -m integration.migration.cutover_faults` runs more seeds."""

import pytest
from rethinkdb import r

from integration.kit.vaults import SYSTEM
from integration.migration import cutover_faults

ROWS = cutover_faults.clients.ROWS
DEFINITIONS = r.expr([ROWS.index_status()["query"].distinct(), ROWS.get_write_hook()["query"].default(None)])
LOCAL_DEFINITIONS = SYSTEM.table("vaults").count().do(lambda _: DEFINITIONS)  # a proxy does not forward this query


class ConvergingWorld(cutover_faults.World):
    """Ends when the replica has the source's indexes and write hook, for which the manual allows half a minute."""

    def __init__(self, folder, servers, stack):
        super().__init__(folder, servers, stack)
        stack.push(self._await_definitions)

    def _await_definitions(self, error_type, error, traceback):
        if error is None:
            self.wait(lambda: self.ask(LOCAL_DEFINITIONS) == self.ask(DEFINITIONS), "the source's definitions")


@pytest.mark.parametrize("offsets", [range(1), range(1, 4)], ids=["first seed", "later seeds"])
def test_invariants_hold_under_random_faults(tmp_path, monkeypatch, rng, offsets):
    monkeypatch.setattr(cutover_faults, "World", ConvergingWorld)
    first = rng.randrange(1 << 30)
    world = cutover_faults.run_seeds(tmp_path, [first + offset for offset in offsets], servers=1)
    assert world.counts["acknowledged writes"] > 0
