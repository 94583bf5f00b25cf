"""Keeps the module paths of released versions importable. The project itself does not use them.

`moved_modules.txt` is the alias table: each line has a former path and the current one, relative to `rewinddb`.
"""

from __future__ import annotations

from functools import cache, partial
from importlib import import_module
from importlib.abc import Loader
from importlib.machinery import ModuleSpec
from pathlib import Path
from types import CodeType, ModuleType


@cache
def aliases() -> dict[str, str]:
    """Maps each former module path to the current one."""
    lines = Path(__file__).with_suffix(".txt").read_text(encoding="utf-8").splitlines()
    return {f"rewinddb.{former}": f"rewinddb.{current}" for former, current in map(str.split, lines)}


def alias_spec(name: str) -> ModuleSpec | None:
    """Returns a spec that loads the module which had the path `name`, or None if none had it."""
    current = aliases().get(name)
    return None if current is None else ModuleSpec(name, _AliasLoader(current))


class _AliasLoader(Loader):
    def __init__(self, current: str) -> None:
        self._current = current

    def create_module(self, spec: ModuleSpec) -> ModuleType:
        module = import_module(self._current)
        if hasattr(module, "__path__"):
            # An empty search path sends imports of submodules to the alias table. With the package's own path,
            # Python would load its files a second time under the former name.
            package = ModuleType(spec.name)
            vars(package).update(__path__=[], __getattr__=partial(getattr, module))
            module = package
        self._own_spec = module.__spec__ or spec
        return module

    def get_code(self, name: str) -> CodeType:
        """Returns the program that `python -m` runs for the former path."""
        program = f"import runpy; runpy.run_module({self._current!r}, run_name='__main__', alter_sys=True)"
        return compile(program, f"<alias {name}>", "exec")

    def exec_module(self, module: ModuleType) -> None:
        module.__spec__ = self._own_spec  # the import system has replaced it with that of the alias
