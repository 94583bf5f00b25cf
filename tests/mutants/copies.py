"""Copies of the work tree to mutate. The work tree itself is never modified."""

from __future__ import annotations

import os
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path

from tests.mutants.mistakes import Mutant


class Copy:
    def __init__(self, top: Path, folder: Path) -> None:
        self.folder = folder
        self.root = folder / "tree"
        self.scratch = folder / "tmp"
        self._changes = 0
        listed = subprocess.run(["git", "ls-files", "-zco", "--exclude-standard"], cwd=top, stdout=-1, check=True)
        for name in filter(None, listed.stdout.decode().split("\0")):
            if (top / name).is_symlink() or (top / name).exists():  # skip files that are deleted but still tracked
                (self.root / name).parent.mkdir(parents=True, exist_ok=True)
                shutil.copy2(top / name, self.root / name, follow_symlinks=False)
        self.scratch.mkdir()

    @contextmanager
    def changed(self, mutant: Mutant) -> Iterator[None]:
        """Applies a mutation for the duration of the block."""
        path = self.root / mutant.path
        before, status = path.read_bytes(), path.stat()
        self._changes += 1
        path.write_text(mutant.code, "utf-8")
        os.utime(path, (self._changes, self._changes))  # Python validates cached bytecode by modification time
        try:
            yield
        finally:
            path.write_bytes(before)
            os.utime(path, ns=(status.st_atime_ns, status.st_mtime_ns))

    @contextmanager
    def pytest(
        self, arguments: Sequence[str], variables: Mapping[str, str], inherited: Sequence[int] = ()
    ) -> Iterator[subprocess.Popen[bytes]]:
        """Runs pytest in the copy. `inherited` are file descriptors to pass on."""
        environment = {
            **os.environ,
            "PYTHONPATH": f"{self.root / 'src'}{os.pathsep}{self.root}",
            "PYTHONDONTWRITEBYTECODE": "",  # otherwise each process that a test starts would compile everything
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
                os.killpg(process.pid, signal.SIGKILL)  # including processes that the tests left behind
            process.wait()

    def output(self) -> str:
        """The tail of pytest's output."""
        return (self.folder / "output").read_text("utf-8", errors="replace")[-5000:]
