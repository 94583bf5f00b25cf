"""The released commits, and their installation from git history into build/releases/."""

import fcntl
import shutil
from typing import NamedTuple

import pytest

from integration import ROOT
from integration.kit.installation import CONSTRAINTS, install_quickly, run

RELEASES = (
    "e96282c", "9f16153", "827bca5c", "1fa7f29b", "9378c4fd", "9e141138", "2b62f65e", "96a89f8f", "62cc611e",
    "82ac714f", "a6e43c4c", "da068a44", "913f8e5c",
)  # fmt: skip
"""Oldest first. Every later build opens what they stored."""


class Release(NamedTuple):
    commit: str

    def is_at_least(self, commit):
        return RELEASES.index(self.commit) >= RELEASES.index(commit)

    def extract(self, destination, *paths):
        """Copies these paths of the release, or all of it, from git into a directory."""
        if not run("git", "rev-list", "--ignore-missing", "-1", self.commit, "--", cwd=ROOT):
            pytest.fail(f"This clone lacks the commit {self.commit}. Run `git fetch --unshallow`.")
        destination.mkdir(parents=True, exist_ok=True)
        run("git", "archive", "--output", destination / "source.tar", self.commit, *paths, cwd=ROOT)
        run("tar", "xf", "source.tar", cwd=destination)
        (destination / "source.tar").unlink()

    def install(self):
        """Returns the release's command. It is installed once, with its own constraints if it has any."""
        directory = ROOT / "build/releases" / self.commit
        source, done = directory / "source", directory / "installed"
        directory.mkdir(parents=True, exist_ok=True)
        with (directory / "lock").open("w") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            if not done.exists():
                self.extract(source)
                own = source / CONSTRAINTS.relative_to(ROOT)
                install_quickly(directory, source, own if own.exists() else CONSTRAINTS)
                shutil.rmtree(source)
                done.touch()
        # The first releases have top-level packages, such as `server`, which this checkout must not shadow.
        return ["env", "PYTHONPATH=", "PYTHONSAFEPATH=1", str(directory / "env/bin/rewinddb")]


PREVIOUS = Release(RELEASES[-1])
"""The only release that runs in one cluster with this build."""
