"""The cache of compiled write hooks."""

from collections.abc import Callable
from typing import Any

from rethinkdb import r

from tests.reql.conftest import SmallWorld


def test_compiled_hook_is_dropped_with_its_table(
    world: SmallWorld, run: Callable[..., Any], table: Callable[..., None]
) -> None:
    for number in range(20):
        name = f"hooked_{number}"
        table(name, [])
        hooked = r.table(name)
        run(hooked.set_write_hook(lambda context, old, new: new.merge({"hook": 1})))
        run(hooked.insert({"id": 1}))
        assert run(hooked.get(1)) == {"id": 1, "hook": 1}
        run(hooked.set_write_hook(lambda context, old, new: new.merge({"hook": 2})))
        run(hooked.insert({"id": 2}))
        assert run(hooked.get(2)) == {"id": 2, "hook": 2}
        run(r.table_drop(name))
    assert world.machine.catalog.compiled_hooks == {}
