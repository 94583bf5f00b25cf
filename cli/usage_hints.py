"""What a usage error suggests. A wrong word is more often another tool's word than a typo, so meaning comes first.

Commands are named by their path below `rewinddb`, such as `branch create`.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import Final

_TASKS: Final = {
    "tables databases dbs db table list ls show": (
        """`rewinddb query 'r.db_list()'` lists the databases.\n"""
        "`rewinddb query --db DB 'r.table_list()'` lists the tables of one."
    ),
    "users user grant": """`rewinddb query 'r.db("rethinkdb").table("users")'` lists users. The console edits them.""",
    "logs": """`rewinddb query 'r.db("rethinkdb").table("logs")'` shows the server's messages.""",
    "console ui web": "`rewinddb serve` prints the URL of the console.",
}
_COMMAND_SYNONYMS: Final = {
    "blame who versions": "history",
    "audit activity recent": "writes",
    "revert": "undo",
    "recover rewind pitr": "restore",
    "undelete": "undrop",
    "compare": "diff",
    "start server run init": "serve",
    "sql exec eval get select": "query",
    "connect cli": "shell",
    "stats top slow": "queries",
    "info health ping": "status",
    "snapshot": "backup",
    "load": "import",
    "watch tail": "changes",
    "migrate": "replicate",
    "fork clone checkout": "branch create",
    "branches": "branch list",
    "vaults": "vault list",
    "retention": "vault update",
}
_SUBCOMMAND_SYNONYMS: Final = (
    ("create", "add", "new"),
    ("drop", "remove", "delete", "rm", "destroy"),
    ("list", "status", "show", "ls", "info"),
    ("update", "set", "edit", "change", "config", "retention"),
)
_OPTION_SYNONYMS: Final = (
    ("--since", "--from", "--after", "--last", "--start"),
    ("--until", "--to", "--before", "--end"),
    ("--at", "--to", "--time", "--as-of"),
    ("--file", "--directory", "--output", "--out", "-o"),
    ("--key", "--id", "--row"),
    ("--by", "--who", "--author"),
    ("--limit", "-n", "--count", "--top"),
    ("--dry-run", "--preview"),
    ("--window-days", "--keep", "--retention", "--keep-days", "--days"),
)
_IN_BRANCH: Final = "A branch has its own port, which `rewinddb branch list` shows. Give it with -c HOST:PORT."
_PAST_EXPORT: Final = """`rewinddb query --at 1d --format ndjson 'r.db("DB").table("TABLE")'` exports a past state."""
_OPTION_TASKS: Final = {
    ("export", "--at"): _PAST_EXPORT,
    ("dump", "--at"): "`rewinddb branch run --at 1d -- rewinddb dump` dumps a past state.",
    ("undo", "--query"): "Give the query ID as an argument.",
    ("history", "--since"): "`rewinddb writes DB.TABLE --key KEY --since 1d` lists the writes of a period.",
}
EXAMPLES: Final = {
    "history": ("history DB.TABLE KEY",),
    "writes": ("writes DB.TABLE --since 2h --by USER",),
    "diff": ("diff DB.TABLE --from 2h",),
    "undo": ("undo QUERY --dry-run", "undo --by USER --since 10m --table DB.TABLE --dry-run"),
    "undrop": ("undrop DB.TABLE",),
    "restore": ("restore --to 10m -i DB.TABLE --table-suffix _old", "restore ARCHIVE"),
    "query": ("""query --db DB 'r.table("TABLE").limit(10)'""",),
    "queries": ("queries --sort mean",),
    "dump": ("dump -e DB -f FILE",),
    "export": ("export -e DB.TABLE --format csv --fields id,name",),
    "import": ("import -f FILE --table DB.TABLE",),
    "branch": ("branch create NAME", "branch list"),
    "branch create": ("branch create NAME --at 2h",),
    "vault add": ("vault add NAME URL",),
    "vault update": ("vault update NAME --window-days 14",),
}
_OTHER_MEANINGS: Final = {
    "log": "`rewinddb writes DB.TABLE` lists who wrote to a table.",
    "rollback": "This command reverses a cutover. For data, use `rewinddb undo QUERY` or `rewinddb restore --to 10m`.",
}


def command_hint(group: str, words: Sequence[str], known: Collection[str]) -> str:
    """Says what does the job of the unknown subcommand `words[0]`, or returns ""."""
    name = words[0]
    if name == "help":
        topic = [word for word in words[1:2] if word in known]
        return f"Use `{' '.join(['rewinddb', *group.split(), *topic, '--help'])}`."
    if group:
        synonym = _synonym(name, _SUBCOMMAND_SYNONYMS, known)
        command = synonym and f"{group} {synonym}"
    else:
        command = _lookup(name, _COMMAND_SYNONYMS)
    if command:
        return f"Did you mean `rewinddb {command}`?{usage_examples(command)}"
    return "" if group else _lookup(name, _TASKS)


def option_hint(command: str, option: str, known: Collection[str]) -> str:
    """Says what does the job of an unknown option, or returns ""."""
    if option == "--branch" and "--connect" in known and not command.startswith("branch"):
        return _IN_BRANCH
    synonym = _synonym(option, _OPTION_SYNONYMS, known)
    return f"Did you mean `{synonym}`?" if synonym else _OPTION_TASKS.get((command, option), "")


def usage_examples(command: str) -> str:
    """Returns the lines that follow a usage error, each after a line break."""
    if command in _OTHER_MEANINGS:
        return f"\n{_OTHER_MEANINGS[command]}"
    return "".join(f"\nExample: rewinddb {example}" for example in EXAMPLES.get(command, ()))


def _lookup(word: str, by_words: dict[str, str]) -> str:
    return next((value for words, value in by_words.items() if word in words.split()), "")


def _synonym(word: str, groups: Sequence[Sequence[str]], known: Collection[str]) -> str:
    return next((other for group in groups if word in group for other in group if other in known), "")
