"""A claim fences the cluster only through a vault that is not paused, however late a read of that vault returns."""

from types import SimpleNamespace

import pytest

from rewinddb.backup.service.documents import VAULTS
from rewinddb.backup.service.succession.fence import Fence
from rewinddb.backup.vaults.format.claims import NewestClaim
from tests.backup.service.kit import ScriptedServer

REHEARSAL = NewestClaim(1, "rehearsal")


class Server(ScriptedServer):
    """Has the vault `main`, and the parts of a `ServerContext` that a fence uses."""

    def __init__(self):
        super().__init__()
        self.add_vault("main")
        self.refusals = []
        context = SimpleNamespace(
            documents=self.context.documents,
            machine=self,
            node=SimpleNamespace(last_index=10),
            directory=SimpleNamespace(identity=SimpleNamespace(cluster_id=self.context.cluster_id)),
            replica=SimpleNamespace(
                admission=SimpleNamespace(set_refusal=lambda _, reason, writable: self.refusals.append(reason))
            ),
        )
        self.fence = Fence(context, lambda state: None)


def test_claim_stops_writes_at_once():
    server = Server()
    server.fence.on_claim("main", REHEARSAL)
    assert any(server.refusals)
    server.apply_all()
    assert server.fence.stored.replaced_by.cluster_id == "rehearsal"


@pytest.mark.parametrize("ending", ["resumed", "promoted and resumed", "moved and resumed", "removed"])
def test_claim_that_is_read_after_a_pause_waits_for_the_vault(ending):
    server = Server()
    server.change_vault(pause=True)
    server.fence.on_claim("main", REHEARSAL)
    server.fence.tick()
    assert not server.refusals
    if "promoted" in ending:
        server.apply(*server.fence.promotion_effects(2, server.catalog))
    if "moved" in ending.split():
        server.change_vault(url="file:///elsewhere")
    if ending == "removed":
        server.apply(VAULTS.delete("main"))
        server.fence.on_claim("main", REHEARSAL)
    else:
        server.change_vault(pause=False)
    server.fence.tick()
    assert any(server.refusals) == (ending == "resumed")
