"""Keeps the module paths of released versions importable.

For example, `rewinddb.backup.access` is the same module as `rewinddb.backup.vaults.access`. The project itself does not
use the old paths.
"""

from __future__ import annotations

import sys
from collections.abc import Sequence
from importlib import import_module
from importlib.abc import Loader, MetaPathFinder
from importlib.machinery import ModuleSpec
from importlib.util import find_spec
from types import ModuleType
from typing import Final

PACKAGE: Final = "rewinddb.backup"
FOLDERS: Final = ("vaults", "images", "past")
RENAMED: Final = {"restore": "past.restore_plan"}


class FormerNames(MetaPathFinder, Loader):
    """An import hook that is consulted only after the normal import has failed."""

    def find_spec(
        self, fullname: str, path: Sequence[str] | None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        """Returns a spec for a module of this package that has moved, or None."""
        package, _, name = fullname.rpartition(".")
        if package != PACKAGE:
            return None
        places = [RENAMED[name]] if name in RENAMED else [f"{folder}.{name}" for folder in FOLDERS]
        found = next((place for place in places if find_spec(f"{PACKAGE}.{place}") is not None), None)
        return None if found is None else ModuleSpec(fullname, self, origin=f"{PACKAGE}.{found}")

    def create_module(self, spec: ModuleSpec) -> ModuleType:
        """Imports the module under its current name."""
        module = import_module(str(spec.origin))
        self._present = module.__spec__
        return module

    def exec_module(self, module: ModuleType) -> None:
        """Restores the module's own spec. The module has already been executed."""
        module.__spec__ = self._present


def install() -> None:
    """Installs the import hook."""
    sys.meta_path.append(FormerNames())
