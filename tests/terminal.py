"""A fake terminal, for testing progress bars."""

import io
import re
from collections.abc import Iterator
from contextlib import contextmanager, redirect_stderr


class Terminal(io.StringIO):
    """A standard error stream that claims to be a terminal."""

    def isatty(self) -> bool:
        return True

    @property
    def text(self) -> str:
        """What was written, without colours."""
        return re.sub("\x1b\\[[0-9;?]*[A-Za-z]", "", self.getvalue())


@contextmanager
def terminal() -> Iterator[Terminal]:
    """Makes standard error a terminal for the duration of the block."""
    with redirect_stderr(Terminal()) as shown:
        yield shown
