"""Copies of the work tree in which mistakes are made. One rule: the work tree itself is only read."""

from __future__ import annotations

import os
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path

from tests.mutants.mistakes import Mistake


class Copy:
    """One copy, and the tests that run in it."""

    def __init__(self, top: Path, folder: Path) -> None:
        self.folder = folder
        self.root = folder / "tree"
        self.scratch = folder / "tmp"
        self._changes = 0
        listed = subprocess.run(["git", "ls-files", "-zco", "--exclude-standard"], cwd=top, stdout=-1, check=True)
        for name in filter(None, listed.stdout.decode().split("\0")):
            if (top / name).is_symlink() or (top / name).exists():  # not one that is deleted, but not yet for git
                (self.root / name).parent.mkdir(parents=True, exist_ok=True)
                shutil.copy2(top / name, self.root / name, follow_symlinks=False)
        self.scratch.mkdir()

    @contextmanager
    def changed(self, mistake: Mistake) -> Iterator[None]:
        """The code with a mistake."""
        path = self.root / mistake.path
        before, status = path.read_bytes(), path.stat()
        self._changes += 1
        path.write_text(mistake.code, "utf-8")
        os.utime(
            path, (self._changes, self._changes)
        )  # by its time Python knows whether compiled code is that of a file
        try:
            yield
        finally:
            path.write_bytes(before)
            os.utime(path, ns=(status.st_atime_ns, status.st_mtime_ns))

    @contextmanager
    def pytest(
        self, arguments: Sequence[str], variables: Mapping[str, str], inherited: Sequence[int] = ()
    ) -> Iterator[subprocess.Popen[bytes]]:
        """pytest, running in the copy. inherited: file descriptors that it gets."""
        environment = {
            **os.environ,
            "PYTHONPATH": f"{self.root / 'src'}{os.pathsep}{self.root}",
            "PYTHONDONTWRITEBYTECODE": "",  # or each process that a test starts would compile everything
            "HYPOTHESIS_PROFILE": "mutants",
            "TMPDIR": str(self.scratch),
            **variables,
        }
        with (self.folder / "output").open("wb") as output:
            process = subprocess.Popen(
                [sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider", "-m", "not slow", *arguments],
                cwd=self.root,
                env=environment,
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=subprocess.STDOUT,
                pass_fds=inherited,
                start_new_session=True,
            )
        try:
            yield process
        finally:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)  # with what the tests started and left
            process.wait()

    def output(self) -> str:
        """The end of what pytest has printed."""
        return (self.folder / "output").read_text("utf-8", errors="replace")[-5000:]
