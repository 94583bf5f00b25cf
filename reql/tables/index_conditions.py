"""The `Condition`s of rows that were selected through a secondary index."""

from dataclasses import dataclass
from typing import Any

from rewinddb.model.catalog import Index
from rewinddb.model.values.key_splits import Range
from rewinddb.model.values.keys import key_range
from rewinddb.reql.compilation.index_functions import shared_index_function
from rewinddb.reql.context.env import Env
from rewinddb.reql.runtime.stored_values import TableSlice


@dataclass(slots=True)
class InIndexRanges:
    """A row has an entry in one of these ranges of an index, as for `get_all`."""

    index: Index
    ranges: list[Range]
    is_deterministic = True

    def matches(self, env: Env, row: Any) -> bool:
        [keys] = shared_index_function(self.index).keys_of([row])
        for key in keys:
            if any(low <= key < high for low, high in self.ranges):
                return True
            env.pace()
        return False


@dataclass(slots=True)
class InIndexSlice:
    """A row has an entry between the bounds of a slice, as for `between`. Without bounds, any entry will do."""

    index: Index
    part: TableSlice
    is_deterministic = True

    def matches(self, env: Env, row: Any) -> bool:
        part = self.part
        bounds = key_range(part.low, part.high, part.low_open, part.high_open, pace=env.pace)
        return InIndexRanges(self.index, [bounds]).matches(env, row)
