"""Applies the patches that SERVER_PATCHES names. Each has CONSTANTS and may have CHANGES, both by module name."""

import os
import sys
from importlib import import_module
from importlib.machinery import PathFinder
from types import FunctionType

PATCHES = [import_module(name) for name in os.environ.get("SERVER_PATCHES", "").split()]
MODULES = {name for patch in PATCHES for name in (*patch.CONSTANTS, *getattr(patch, "CHANGES", ()))}


def set_constant(module, name, value):
    """Also replaces it as the default argument of constructors. Fails if the module has no such constant."""
    old = getattr(module, name)
    setattr(module, name, value)
    for member in vars(module).values():
        is_own_class = isinstance(member, type) and member.__module__ == module.__name__
        if is_own_class and isinstance(init := member.__init__, FunctionType):
            init.__defaults__ = tuple(value if one is old else one for one in init.__defaults__ or ())
            init.__kwdefaults__ = {
                key: value if one is old else one for key, one in (init.__kwdefaults__ or {}).items()
            }


class Patcher:
    """Changes the modules when they are imported, so that processes that do not need them start as fast as ever."""

    @staticmethod
    def find_spec(name, path, target=None):
        spec = PathFinder.find_spec(name, path) if name in MODULES else None
        if spec is not None:
            execute = spec.loader.exec_module

            def exec_module(module):
                execute(module)
                for patch in PATCHES:
                    for constant, value in patch.CONSTANTS.get(name, {}).items():
                        set_constant(module, constant, value)
                    if change := getattr(patch, "CHANGES", {}).get(name):
                        change(module)

            spec.loader.exec_module = exec_module
        return spec


sys.meta_path.insert(0, Patcher)
