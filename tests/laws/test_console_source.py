"""Only the console's actions write. Its other modules read through `fetchNow`, which refuses writes."""

import json
import re
from pathlib import Path

CONSOLE = Path(__file__).parents[2] / "console"
SOURCES = {path.relative_to(CONSOLE / "src").as_posix(): path for path in (CONSOLE / "src").rglob("*.ts*")}


def modules_with(pattern):
    return {name for name, path in SOURCES.items() if re.search(pattern, path.read_text(encoding="utf-8"))}


def test_only_actions_and_previews_run_unchecked_queries():
    assert modules_with(r"\brunQuery\b[^;]*from '[\w./]*session'") == {"state/actions.ts", "state/jobs.ts"}


def test_only_streams_and_the_users_own_scripts_use_a_connection():
    scripts = {"explore/script/execute.ts", "explore/script/confirmation.ts"}
    assert modules_with(r"connection\s*\.start\(") == {"state/session.ts", "state/feed.ts", "state/stream.ts", *scripts}


def test_lock_file_names_no_registry():
    packages = json.loads((CONSOLE / "package-lock.json").read_text(encoding="utf-8"))["packages"]
    assert [name for name, package in packages.items() if "resolved" in package] == []
