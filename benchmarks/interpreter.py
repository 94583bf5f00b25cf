"""Compares the speed of the installed Python interpreters: python3 benchmarks/interpreter.py [--fastest].

Uses only the standard library, because `make` runs it to choose the interpreter for the virtual environment.

Builds of one version differ more than versions do. Profile-guided and link-time optimization, which Linux distributions
and python.org enable and pyenv by default does not, make the interpreter a quarter faster.
"""

from __future__ import annotations

import os
import subprocess
import sys
import time
from pathlib import Path

NAMES = ("python3.11", "python3.12", "python3.13", "python3.14", "python3")
MIN_VERSION, MAX_VERSION = (3, 11), (3, 14)  # as `requires-python`
STEPS = 100_000
ATTEMPTS = 2
ROUNDS = 6  # interleaved, because a machine can be slow for seconds at a time


class Pair:
    """A small object that the loop allocates and discards."""

    __slots__ = ("left", "right")

    def __init__(self, left: int, right: int) -> None:
        self.left = left
        self.right = right

    def plus(self, other: Pair) -> Pair:
        return Pair(self.left + other.left, self.right + other.right)


def step_ns() -> float:
    """Returns the best CPU time in nanoseconds of one iteration of calls, allocations and dict updates."""
    best = float("inf")
    for _ in range(ATTEMPTS):
        kept: dict[int, int] = {}
        pair = Pair(1, 2)
        begin = time.process_time()
        for number in range(STEPS):
            pair = pair.plus(Pair(number & 7, 1))
            kept[number & 1023] = pair.left
            if pair.left > 1000:
                pair = Pair(0, 0)
        best = min(best, time.process_time() - begin)
    return best * 1e9 / STEPS


def is_usable() -> bool:
    """Whether this Python is supported and has `venv`, which some distributions package separately."""
    try:
        import ensurepip  # noqa: F401
        import venv  # noqa: F401
    except ImportError:
        return False
    return MIN_VERSION <= sys.version_info[:2] <= MAX_VERSION


def find_pythons() -> list[tuple[float, str, str]]:
    """Returns (nanoseconds per iteration, version, path) of every usable Python in PATH, fastest first."""
    results: dict[str, tuple[float, str, str]] = {}
    directories = os.environ.get("PATH", "").split(os.pathsep)
    paths = {
        path.resolve()
        for directory in directories
        for name in NAMES
        if os.access(path := Path(directory, name), os.X_OK)
    }
    for _ in range(ROUNDS):
        for path in sorted(paths):
            result = measure(path)
            if result is not None:
                results[result[2]] = min(result, results.get(result[2], result))
        paths = set(map(Path, results))  # several names may resolve to one interpreter
    return sorted(results.values())


def measure(path: Path) -> tuple[float, str, str] | None:
    """Returns one entry of `find_pythons`, or None if the interpreter is not usable."""
    try:
        completed = subprocess.run([path, __file__, "--this"], capture_output=True, text=True, timeout=60)
    except (OSError, subprocess.TimeoutExpired):
        return None  # a broken link or shim
    fields = completed.stdout.split(maxsplit=2)
    return (float(fields[0]), fields[1], fields[2].strip()) if completed.returncode == 0 and len(fields) == 3 else None


def main(arguments: list[str]) -> int:
    if arguments == ["--this"]:
        if not is_usable():
            return 1
        sys.stdout.write(f"{step_ns():.0f} {sys.version.split()[0]} {Path(sys.executable).resolve()}\n")
        return 0
    results = find_pythons()
    if arguments == ["--fastest"]:
        sys.stdout.writelines(path + "\n" for _, _, path in results[:1])
        return 0 if results else 1
    sys.stdout.writelines(f"{ns:6.0f} ns  {version:8}  {path}\n" for ns, version, path in results)
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
