"""Keeps the garbage collector out of the imports with which a process starts."""

import gc
import sys
from collections.abc import Iterator
from contextlib import contextmanager


@contextmanager
def gc_paused_for_imports() -> Iterator[None]:
    """Modules live until the process exits, so no collection needs to scan them, during the block or after it."""
    was_enabled, count = gc.isenabled(), len(sys.modules)
    gc.disable()
    try:
        yield
    finally:
        if len(sys.modules) > count:
            gc.freeze()
        if was_enabled:
            gc.enable()
