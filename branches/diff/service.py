"""The system table `branch_diffs`, whose rows a worker process computes from their key.

    get(name)                          what the branch has changed since its creation
    get([name, other])                 how the branch `other` differs from `name`
    get([name, other, {samples: 10}])  with more sample rows; `other` may be null
    get(["progress", key])             the `percent` that a running request with a list as its key has done

Only `admin` may read it, as with `branches`. In a cluster, the member that has the first branch computes the row.

Invariant: keys and values are shown only if both sides descend from the same masking, or from none.
"""

from typing import TYPE_CHECKING, Any, Final

from twisted.internet.threads import deferToThread

from rewinddb.backup.service.history_reader import HistoryReader
from rewinddb.branches.request import BRANCHES
from rewinddb.branches.service import BranchService
from rewinddb.history.computed_tables import OnProgress, computed_table, running_key, with_progress
from rewinddb.operating_system.late_imports import LateImport
from rewinddb.reql.context.env import Env
from rewinddb.server.context import ServerContext
from rewinddb.server.system_tables import Row, SystemTable
from rewinddb.server.system_tables.row_parser import RowParser, refuse

if TYPE_CHECKING:
    from rewinddb.branches.diff.comparison import Comparison

BRANCH_DIFFS: Final = "branch_diffs"
DEFAULT_SAMPLES: Final = 3
MAX_SAMPLES: Final = 100
USAGE: Final = (
    f"A row of `{BRANCH_DIFFS}` is read with get(name), get([name, other]) or get([name, other, {{samples: 10}}])."
)


def branch_diffs_table(branches: BranchService, history: HistoryReader, context: ServerContext) -> SystemTable:
    comparisons = LateImport("comparing branches", _import_comparison, deferToThread)

    def own_row(name: str) -> Row | None:
        return {} if any(branch.record.name == name for branch in branches) else None

    @with_progress
    def compute_here(env: Env, key: Any, on_progress: OnProgress) -> object:
        async def compare() -> object:
            new_comparison = await comparisons.load()
            return await new_comparison(branches, history, context.launcher, on_progress).run(*parse_key(key))

        return env.fibers.wait(history.queue.run(env.user, compare))

    def compute(env: Env, key: Any) -> object:
        name, _, _ = parse_key(running_key(key) or key)
        if (cluster := context.system_tables.cluster_of(env)) is not None:
            owner = cluster.find(BRANCHES, name, lambda: own_row(name)).owner
            if owner is not None and not cluster.is_own(owner):
                return cluster.row(owner, BRANCH_DIFFS, key, "name")
        return compute_here(env, key)

    return computed_table(BRANCH_DIFFS, compute)


def _import_comparison() -> type[Comparison]:
    from rewinddb.branches.diff.comparison import Comparison

    return Comparison


def parse_key(key: Any) -> tuple[str, str | None, int]:
    """Returns the two names and the number of samples. Raises ReqlOpFailedError."""
    parts = key if isinstance(key, list) and 1 <= len(key) <= 3 else [key]
    defaults: list[Any] = [None, None, {}]
    name, other, options = parts + defaults[len(parts) :]
    if not isinstance(name, str) or not isinstance(other, str | None) or not isinstance(options, dict):
        raise refuse(USAGE)
    fields = RowParser(BRANCH_DIFFS, options)
    samples = fields.number("samples", DEFAULT_SAMPLES, 0, MAX_SAMPLES)
    fields.end()
    return name, other, samples
