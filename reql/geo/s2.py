"""Imports Google's S2 from whichever of its two Python builds is installed (pyproject.toml).

Both are the same bindings of the same library. Only features that both provide may be used.
"""

from importlib import import_module
from importlib.util import find_spec
from typing import Any, Final

BUILDS: Final = ("s2geometry", "s2_py")  # s2_py has wheels for Linux on ARM64, s2geometry for the rest

s2: Final[Any] = import_module(next((name for name in BUILDS if find_spec(name)), BUILDS[0]))
