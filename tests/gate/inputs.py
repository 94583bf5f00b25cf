"""What a job's result depends on: the working tree, without the test files and pages that the job does not read."""

import ast
import contextlib
import fnmatch
import functools
import os
import re
import subprocess
import sys
from hashlib import sha256
from pathlib import Path

TEST_OR_PAGE = re.compile(r"(?:.*/)?test_\w+\.py|.*\.md")
FILE_PATTERN = re.compile(r"(?:[\w*.-]*\.md|\btest_[\w*]+\.py|(?<!\w)\*\.py)$")
VARIABLES = re.compile(r"RETHINKDB|REWINDDB_\w+|\w+_SEEDS")


def _digest(*values):
    return sha256(repr(values).encode()).hexdigest()[:24]


def describe_tree():
    """Names the commit and the uncommitted files."""
    head = subprocess.run(["git", "rev-parse", "--short=8", "HEAD"], capture_output=True, text=True, check=False)
    status = subprocess.check_output(["git", "--no-optional-locks", "status", "--porcelain"], text=True)
    changed = ", ".join(line[3:] for line in status.splitlines()) or "nothing"
    return f"commit {head.stdout.strip() if not head.returncode else 'none'}; uncommitted: {changed}"


def _change_time(name):
    with contextlib.suppress(FileNotFoundError):
        return Path(name).stat().st_ctime_ns
    return None


def is_any_touched(change_times):
    """Whether one of these files was written since, even back to its former contents, as by `git stash pop`."""
    return any(_change_time(name) != time_ns for name, time_ns in change_times.items())


class Tree:
    """The files in the current directory that git does not ignore, committed or not."""

    def __init__(self):
        names = subprocess.check_output(["git", "ls-files", "-zco", "--exclude-standard"], text=True).split("\0")
        self._change_times = {name: _change_time(name) for name in names if Path(name).is_file()}  # before the reads
        self._contents = {name: Path(name).read_bytes() for name in sorted(names) if Path(name).is_file()}
        hashes = {name: sha256(content).digest() for name, content in self._contents.items()}
        self._leaves = {name: hashes.pop(name) for name in self._contents if TEST_OR_PAGE.fullmatch(name)}
        self.seed = int(_digest(hashes)[:6], 16) + 2  # CI has seed 1
        packages = sorted(one.name for folder in sys.path for one in Path(folder).glob("*.dist-info"))
        variables = sorted(one for one in os.environ.items() if VARIABLES.fullmatch(one[0]))
        self._shared = _digest(hashes, sys.version, packages, os.geteuid(), variables)

    def key(self, file, patterns=()):
        return _digest(self._shared, [(name, self._leaves[name]) for name in sorted(self.read_by(file, patterns))])

    def change_times(self, files, patterns=()):
        """For `is_any_touched`: the times of the inputs that all jobs share, and of the others by job."""

        def times(names):
            return {str(Path(name).absolute()): self._change_times[name] for name in names}

        own = {file: times(self.read_by(file, patterns)) for file in files}
        return times(self._change_times.keys() - self._leaves.keys()), own

    def read_by(self, file, patterns=()):
        """The test files and pages that match `patterns`, or that `file` imports or names, directly or not."""
        patterns, seen, waiting = set(patterns), set(), {file}
        while waiting := (waiting - seen) & self._contents.keys():
            seen.add(name := waiting.pop())
            imported, named = _references(name, self._contents[name])
            waiting, patterns = waiting | imported, patterns | named
        return (seen & self._leaves.keys()).union(*(fnmatch.filter(self._leaves, one) for one in patterns))


@functools.cache
def _references(file, source):
    """The files that a module may import, and a pattern for each file name in its strings, such as "*undo.md"."""
    parents, patterns = Path(file).parents, set()
    modules = {str(parent / name) for parent in parents for name in ("conftest", "__init__")}
    try:
        nodes = ast.walk(ast.parse(source))
    except SyntaxError:  # pytest will report it
        nodes = ()
    for node in nodes:
        if isinstance(node, ast.Import | ast.ImportFrom):
            top = parents[node.level - 1] if getattr(node, "level", 0) else Path()
            package = top / (getattr(node, "module", "") or "")
            modules |= {str(package), *(str(package / alias.name) for alias in node.names)}
        elif isinstance(node, ast.Constant) and isinstance(node.value, str):
            patterns.update(f"*{name}" for name in FILE_PATTERN.findall(node.value[-100:]))
    return {module.replace(".", "/") + end for module in modules for end in (".py", "/__init__.py")}, patterns
