"""A command's progress bar, with rate and remaining time.

It is shown only on a terminal, and on standard error, so that standard output has only the summary or the archive.
"""

import sys
import threading
import time
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING

from rewinddb.model.text.escaping import escape_line

if TYPE_CHECKING:
    from rich.progress import Progress, TaskID

_REFRESH_S = 0.2


class ProgressBar:
    """A thread-safe progress bar that counts rows and `parts`, the unit of its length. `show` is False for --quiet."""

    def __init__(self, title: str, total_parts: int | None, show: bool = True, *, has_rows: bool = True) -> None:
        self.rows = 0
        self.parts = 0
        self._total_parts = total_parts
        self._title = title
        self._by_rows = False
        self._lock = threading.Lock()
        self._started_at = self._drawn_at = time.monotonic()
        self._progress: Progress | None = None
        self._task: TaskID | None = None
        if show and sys.stderr.isatty():  # imported lazily: loading rich takes as long as a short command
            from rich.console import Console
            from rich.progress import BarColumn, Progress, TextColumn, TimeRemainingColumn

            columns = (
                TextColumn("  {task.description}", markup=False),
                BarColumn(),
                TextColumn("{task.percentage:>3.0f}%"),
                TextColumn("{task.fields[rows]:,} rows, {task.fields[rate]:,.0f}/s" if has_rows else ""),
                TimeRemainingColumn(),
            )
            console = Console(stderr=True, soft_wrap=True)  # a command in a message must stay on one line
            self._progress = Progress(*columns, console=console, refresh_per_second=5, transient=True)

    def __enter__(self) -> ProgressBar:
        if self._progress is not None:
            self._progress.start()
            self._task = self._progress.add_task(escape_line(self._title), total=self._total_parts, rows=0, rate=0.0)
        return self

    def __exit__(self, *error: object) -> None:
        self.stop()

    def stop(self) -> None:
        """Removes the bar from the terminal. It may be called before the `with` block ends."""
        if self._progress is not None:
            self._draw()
            self._progress.stop()

    def print_above(self, lines: Iterable[str]) -> None:
        """Prints to standard output, which may be the terminal that shows the bar."""
        with self.hidden():
            sys.stdout.writelines(f"{escape_line(line)}\n" for line in lines)
            sys.stdout.flush()

    @contextmanager
    def hidden(self) -> Iterator[None]:
        """Leaves the terminal to the block."""
        if self._progress is not None:
            self._progress.stop()
        yield
        if self._progress is not None:
            self._progress.start()

    def add(self, rows: int = 0, parts: int = 0) -> None:
        """Adds to the counters and redraws at most every _REFRESH_S."""
        with self._lock:
            self.rows += rows
            self.parts += parts
            if self._progress is not None and time.monotonic() - self._drawn_at > _REFRESH_S:
                self._draw()

    def measure_by_rows(self, total: int) -> None:
        with self._lock:
            self._by_rows = True
            if self._progress is not None and self._task is not None:
                self._progress.update(self._task, total=max(total, 1))

    def start_phase(self, title: str, total_parts: int | None) -> None:
        with self._lock:
            self.parts = 0
            self._by_rows = False
            if self._progress is not None and self._task is not None:
                self._progress.reset(self._task, total=total_parts, description=escape_line(title))

    def _draw(self) -> None:
        self._drawn_at = time.monotonic()
        seconds = max(self._drawn_at - self._started_at, 0.001)
        if self._progress is not None and self._task is not None:
            done = self.rows if self._by_rows else self.parts
            self._progress.update(self._task, completed=done, rows=self.rows, rate=self.rows / seconds)
