"""Project-wide checks of the source that no linter provides. Each failure names the file and line."""

import ast
import gc
import re
import sys
import tomllib
from functools import cache
from graphlib import TopologicalSorter
from importlib.metadata import packages_distributions
from pathlib import Path

import grimp
import pytest

ROOT = Path(__file__).parents[2]
PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))
PACKAGE = ROOT / "src" / "rewinddb"
SUBPACKAGES = sorted(path.resolve() for path in PACKAGE.iterdir() if path.is_symlink())
SOURCES = sorted([*PACKAGE.rglob("*.py"), *(path for folder in SUBPACKAGES for path in folder.rglob("*.py"))])
TESTS = sorted(path for folder in ("tests", "integration") for path in (ROOT / folder).rglob("*.py"))
FUNCTION_LINES = 80
VAGUE = {"utils", "util", "common", "helpers", "helper", "manager", "managers", "misc", "stuff"}
TREES = {}

pytestmark = pytest.mark.slow


@pytest.fixture(scope="session", autouse=True)
def parsed_files():
    """Parses every file once, and keeps the millions of nodes away from the garbage collector."""
    gc.disable()
    try:
        TREES.update({path: ast.parse(path.read_text(encoding="utf-8")) for path in SOURCES + TESTS})
    finally:
        gc.freeze()
        gc.enable()


def location(path, line=None):
    return f"{path.relative_to(ROOT)}{f':{line}' if line else ''}"


def pure_modules():
    """The files of the modules that the import contract lists as pure."""
    for contract in PROJECT["tool"]["importlinter"]["contracts"]:
        if "pure" in contract["name"]:
            for module in contract["source_modules"]:
                path = ROOT / module.removeprefix("rewinddb.").replace(".", "/")
                yield from sorted(path.rglob("*.py")) if path.is_dir() else [path.with_suffix(".py")]


@cache
def calls(module):
    return [(node.lineno, ast.unparse(node.func)) for node in ast.walk(module) if isinstance(node, ast.Call)]


def assert_none(found):
    assert not found, "\n" + "\n".join(found)


def test_sources_are_found():
    assert len(SOURCES) > 30
    assert len(list(pure_modules())) > 5


def test_every_module_has_a_docstring():
    assert_none([location(path) for path in SOURCES + TESTS if TREES[path].body and not ast.get_docstring(TREES[path])])


def test_no_import_cycles():
    """Imports for type checkers and inside functions count too."""
    graph = grimp.build_graph("rewinddb")
    assert len(graph.modules) > 300
    TopologicalSorter({module: graph.find_modules_directly_imported_by(module) for module in graph.modules}).prepare()


def code_lines(path, function):
    """Comments do not count, so that the limit never discourages an explanation."""
    lines = path.read_text(encoding="utf-8").split("\n")[function.lineno - 1 : function.end_lineno]
    return sum(not line.lstrip().startswith("#") for line in lines)


def test_function_length():
    assert_none(
        [
            f"{location(path, node.lineno)} {node.name} has {code_lines(path, node)} lines"
            for path in SOURCES
            for node in ast.walk(TREES[path])
            if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef)
            and node.end_lineno - node.lineno + 1 > FUNCTION_LINES
            and code_lines(path, node) > FUNCTION_LINES
        ]
    )


def test_no_vague_file_names():
    assert_none(
        [location(path) for path in SOURCES + TESTS if set(re.split(r"[_./]", str(path.relative_to(ROOT)))) & VAGUE]
    )


def test_unit_tests_never_sleep():
    polling = ROOT / "tests/migration/replication/worker/test_main.py"  # waits for the worker's own threads
    units = [path for path in TESTS if path.is_relative_to(ROOT / "tests") and path != polling]
    sleeps = ("sleep", "time.sleep", "asyncio.sleep")
    assert_none([location(path, line) for path in units for line, name in calls(TREES[path]) if name in sleeps])


def imported_modules(node):
    """The dotted names that an import statement may load."""
    if isinstance(node, ast.ImportFrom):
        return [f"{node.module}.{alias.name}" for alias in node.names]
    return [alias.name for alias in node.names] if isinstance(node, ast.Import) else []


def test_no_test_module_is_imported():
    assert_none(
        [
            f"{location(path, node.lineno)} imports {name}: move what the tests share into a kit"
            for path in TESTS
            for node in ast.walk(TREES[path])
            for name in imported_modules(node)
            if any(part.startswith("test_") for part in name.split("."))
        ]
    )


def test_no_xfail():
    """A test passes, or it is skipped with a reason that the run prints."""
    assert_none(
        [location(path) for path in TESTS if re.search(r"pytest\.(mark\.)?xfail", path.read_text(encoding="utf-8"))]
    )


@pytest.mark.parametrize("ending", ["datetime.now", "datetime.utcnow", "uuid.uuid4", "uuid4", "open", "print", "input"])
def test_pure_modules_perform_no_io(ending):
    """Covers the calls that the import contract cannot detect."""
    found = []
    for path in pure_modules():
        for line, name in calls(TREES[path]):
            if name == ending or ("." in ending and name.endswith(f".{ending}")):
                found.append(location(path, line))
    assert_none(found)


def test_term_properties_are_declared_as_traits():
    """A list of terms kept elsewhere would miss a new term."""
    found = []
    for path in SOURCES:
        if path.is_relative_to(ROOT / "reql/terms"):
            continue
        for node in ast.walk(TREES[path]):
            parts = node.keys if isinstance(node, ast.Dict) else getattr(node, "elts", [])
            named = [part for part in parts if part is not None and re.match(r"(int\()?Term\.[A-Z]", ast.unparse(part))]
            if len(named) > 3:
                found.append(f"{location(path, node.lineno)} lists terms: make it a trait in reql/syntax/traits.py")
    assert_none(found)


def test_no_swallowed_exceptions():
    found = []
    for path in SOURCES:
        for node in ast.walk(TREES[path]):
            if isinstance(node, ast.ExceptHandler):
                kind = ast.unparse(node.type) if node.type else ""
                is_broad = kind in ("", "Exception", "BaseException")
                if is_broad and all(isinstance(step, ast.Pass | ast.Continue) for step in node.body):
                    found.append(location(path, node.lineno))
    assert_none(found)


def test_no_todo_comments():
    mark = re.compile(r"#\s*(TO" + r"DO|FIX" + r"ME|X" + r"XX|HA" + r"CK)\b")
    found = []
    for path in SOURCES + TESTS:
        for number, line in enumerate(path.read_text(encoding="utf-8").splitlines(), 1):
            if mark.search(line):
                found.append(location(path, number))
    assert_none(found)


def test_every_dependency_is_documented():
    page = (ROOT / "docs" / "decisions" / "002-libraries.md").read_text(encoding="utf-8").lower()
    names = [re.split(r"[\[<>=;! ]", line)[0] for line in PROJECT["project"]["dependencies"]]
    assert_none(
        [f"{name}: say in docs/decisions/002-libraries.md what it is for" for name in names if name not in page]
    )


def test_every_page_is_linked():
    texts = {path: path.read_text(encoding="utf-8") for path in [ROOT / "README.md", *(ROOT / "docs").glob("*.md")]}
    found = []
    for path in texts:
        linked = any(
            f"{path.name})" in text or f"{path.name}#" in text for other, text in texts.items() if other != path
        )
        if path.name != "README.md" and not linked:
            found.append(f"{location(path)}: link it from docs/contents.md")
    assert_none(found)


def headings(path):
    """Returns the anchors of a page's headings, in GitHub's form."""
    lines = re.findall(r"^#+ (.*)$", path.read_text(encoding="utf-8"), re.MULTILINE)
    return {re.sub(r"[^\w\- ]", "", line.lower()).replace(" ", "-") for line in lines}


def test_no_broken_links():
    found = []
    for path in [*ROOT.glob("*.md"), *(ROOT / "docs").rglob("*.md"), *(folder for folder in ROOT.glob("*/DESIGN.md"))]:
        for target, heading in re.findall(r"\]\(([^)#:]*)#?([^):]*)\)", path.read_text(encoding="utf-8")):
            to = path.parent / target if target else path
            if not to.exists():
                found.append(f"{location(path)} links to {target}, which does not exist")
            elif heading and heading not in headings(to):
                found.append(f"{location(path)} links to the heading {heading} of {to.name}, which does not exist")
    assert_none(found)


def imported(module):
    for node in ast.walk(module):
        if isinstance(node, ast.Import):
            yield from (alias.name.split(".")[0] for alias in node.names)
        elif isinstance(node, ast.ImportFrom) and node.module and not node.level:
            yield node.module.split(".")[0]


@pytest.mark.parametrize(
    ("files", "extras"),
    [(SOURCES, ("sftp", "gcs", "testing")), (TESTS, ("dev", "fuzz", "azure"))],
    ids=["sources", "tests"],
)
def test_imports_are_declared_dependencies(files, extras):
    """A package that happens to be there may be missing on the next machine."""
    lines = PROJECT["project"]["dependencies"] + [
        line for extra in extras for line in PROJECT["project"]["optional-dependencies"][extra]
    ]
    declared = {re.split(r"[\[<>=;! ]", line)[0].lower().replace("_", "-") for line in lines}
    declared.add("boto3")  # moto installs a compatible version; declaring it makes pip's resolution fail
    declared |= {"google", "google-auth"}  # gcsfs installs it. Without that extra, only the module's name is known
    own = {"rewinddb", "tests", "integration", "benchmarks"}
    homes = packages_distributions()
    found = set()
    programs = ROOT / "integration/proxy/drivers"  # run in environments of their own
    for path in files:
        if path.is_relative_to(programs):
            continue
        for module in set(imported(TREES[path])) - own - sys.stdlib_module_names:
            names = {name.lower().replace("_", "-") for name in homes.get(module, [module])}
            if not names & declared:
                found.add(f"{location(path)} imports {module}: declare {' or '.join(sorted(names))} in pyproject.toml")
    assert_none(sorted(found))
