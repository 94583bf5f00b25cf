"""Loads a feature of a running server when it is first used, so that other servers never import it.

Invariant: a process loads no feature from another installation than the one from which it has started.
"""

import os
from collections.abc import Awaitable, Callable
from typing import Any, Final

from rewinddb.model.errors import RewindError


def _installation() -> tuple[int, int]:
    """Identifies the installed package by one of its files, since an installer replaces them all."""
    status = os.stat(__file__)  # noqa: PTH116
    return status.st_ino, status.st_mtime_ns


_STARTED_FROM: Final = _installation()


class LateImport[T]:
    """`import_feature` has the import statements, so that the type checker and the check of layers see them.

    It may also create the feature's objects, provided that this has no other effect.

    Args:
        in_thread: Calls a blocking function in a thread, which keeps the imports from delaying queries.

    Attributes:
        loaded: None until it has been loaded.
    """

    def __init__(self, feature: str, import_feature: Callable[[], T], in_thread: Callable[..., Awaitable[Any]]) -> None:
        self._feature = feature
        self._import_feature = import_feature
        self._in_thread = in_thread
        self.loaded: T | None = None

    async def load(self) -> T:
        """Returns what `import_feature` returns. Raises RewindError, after which it can be called again."""
        if self.loaded is None:
            loaded = await self._in_thread(self._import)
            if self.loaded is None:  # of two concurrent calls, both must get the same objects
                self.loaded = loaded
        return self.loaded

    def _import(self) -> T:
        try:
            if _installation() == _STARTED_FROM:
                return self._import_feature()
        except (ImportError, OSError, SyntaxError) as error:
            raise RewindError(
                f"Cannot load the code for {self._feature}: {error}.",
                "If packages were upgraded or removed, check the installation and restart the server.",
            ) from error
        raise RewindError(
            f"Cannot load the code for {self._feature}, because RewindDB was reinstalled after this server started.",
            "Restart the server.",
        )
