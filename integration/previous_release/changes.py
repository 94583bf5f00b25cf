"""Finds the previous release's tests that have since been edited or deleted. The current suite runs all others."""

import ast
import functools
from pathlib import PurePath

from integration import ROOT
from integration.kit.installation import run
from integration.kit.releases import RELEASES
from integration.previous_release.selection import is_left_out

EFFECTIVE_MARKERS = ("parametrize", "usefixtures", "skip", "xfail")
"""The other markers decide only where a test runs, and for how long."""


def changed_tests():
    """The names of the changed test functions, by the path of their file in the release."""
    commit = RELEASES[-1]
    paths = run("git", "ls-tree", "-r", "--name-only", commit, "integration", cwd=ROOT).splitlines()
    paths = [path for path in paths if PurePath(path).match("test_*.py")]
    released = {path: run("git", "show", f"{commit}:{path}", cwd=ROOT) for path in paths}
    current = {path: (ROOT / path).read_text(encoding="utf-8") for path in paths if (ROOT / path).exists()}
    return {path: names for path in paths if not is_left_out(path) and (names := changed_in(path, released, current))}


def changed_in(path, released, current):
    """The tests of a file that differ, or use a definition that does. The arguments map test files to their source."""
    tests = [name for name in _definitions(released[path]) if name.startswith(("test_", "Test"))]
    return [name for name in tests if _code_of(path, name, released) != _code_of(path, name, current)]


def _code_of(path, name, sources):
    """The syntax trees of a definition, and of all that it uses in test files."""
    found, waiting = {}, {(path, name), (path, "")}
    while waiting := waiting - found.keys():
        path, name = key = waiting.pop()
        nodes = _definitions(sources.get(path, "")).get(name, ())
        found[key] = [ast.dump(node) for node in nodes]
        for node in (node for top in nodes for node in ast.walk(top)):
            match node:  # an argument or a string can name a fixture
                case ast.Name(id=used) | ast.arg(arg=used) | ast.Constant(value=str(used)):
                    waiting.add((path, used))
                case ast.ImportFrom(module=str(module)):
                    waiting |= {(module.replace(".", "/") + ".py", alias.name) for alias in node.names}
    return {key: code for key, code in found.items() if code}


@functools.cache
def _definitions(source):
    """The top-level statements by the name that they define. Those that affect every test are under ""."""
    found = {}
    for node in ast.parse(source).body:
        match node:
            case ast.Import() | ast.ImportFrom():
                for alias in node.names:
                    alone = type(node)(**(dict(ast.iter_fields(node)) | {"names": [alias]}))
                    found.setdefault(alias.asname or alias.name.partition(".")[0], []).append(alone)
                continue
            case ast.FunctionDef() | ast.AsyncFunctionDef() | ast.ClassDef():
                node.decorator_list = list(filter(_is_effective, node.decorator_list))
                node.body = node.body[bool(ast.get_docstring(node)) :]
                names = ["" if any("autouse" in ast.unparse(one) for one in node.decorator_list) else node.name]
            case ast.Assign(targets=[ast.Name(id="pytestmark")]):
                names = [""] * _is_effective(node.value)
            case ast.Assign(targets=[ast.Name() | ast.Tuple() as target]) | ast.AnnAssign(target=target):
                names = [one.id for one in ast.walk(target) if isinstance(one, ast.Name)]
            case ast.Expr(value=ast.Constant()):
                names = []
            case _:
                names = [""]
        for name in names:
            found.setdefault(name, []).append(node)
    return found


def _is_effective(decorator):
    nodes = (node for node in ast.walk(decorator) if isinstance(node, ast.Attribute))
    markers = {node.attr for node in nodes if ast.unparse(node.value) == "pytest.mark"}
    is_marker = ast.unparse(decorator).lstrip("[").startswith("pytest.mark.")
    return not is_marker or not markers.isdisjoint(EFFECTIVE_MARKERS)
