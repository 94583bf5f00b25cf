"""What a usage error suggests: a word that has only one meaning here, or a close misspelling.

A wrong hint is worse than none, so a word that could mean two things is not listed, and gets the list of commands or
options. Commands are named by their path below `rewinddb`, such as `branch create`.
"""

from collections.abc import Collection, Sequence
from typing import Final

_SHORT_NAME_LETTERS: Final = 3
_TASKS: Final = {
    "tables databases dbs": (
        """`rewinddb query 'r.db_list()'` lists the databases.\n"""
        "`rewinddb query --db DB 'r.table_list()'` lists the tables of one."
    ),
    "users user": """`rewinddb query 'r.db("rethinkdb").table("users")'` lists users. The console edits them.""",
    "logs": """`rewinddb query 'r.db("rethinkdb").table("logs")'` shows the server's messages.""",
    "console ui web": "`rewinddb serve` prints the URL of the console.",
}
_COMMAND_SYNONYMS: Final = {
    "blame": "history",
    "revert": "undo",
    "rewind pitr": "restore",
    "undelete": "undrop",
    "start": "serve",
    "sql": "query",
    "health": "status",
    "fork": "branch create",
    "branches": "branch list",
    "vaults": "vault list",
    "retention": "vault update",
}
_SUBCOMMAND_SYNONYMS: Final = (
    ("create", "add", "new"),
    ("drop", "remove", "delete", "rm", "destroy"),
    ("list", "status", "show", "ls", "info"),
    ("update", "set", "edit", "change", "retention"),
)
_OPTION_SYNONYMS: Final = (
    ("--since", "--from", "--after", "--start"),
    ("--until", "--to", "--before", "--end"),
    ("--at", "--to", "--time", "--as-of"),
    ("--file", "--output", "--out", "-o"),
    ("--key", "--row"),
    ("--by", "--who", "--author"),
    ("--limit", "-n"),
    ("--dry-run", "--preview"),
    ("--window-days", "--keep", "--retention", "--keep-days", "--days"),
)
_AMBIGUOUS_OPTIONS: Final = {"restore": ("--from", "--after", "--start"), "diff": ("--at", "--time", "--as-of")}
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
    "undrop": ("undrop DB.TABLE", "undrop DB --list"),
    "restore": (
        "restore --to 10m --table DB.TABLE --as NAME",
        "restore --to latest --vault NAME --data-dir NEW_DIRECTORY",
        "restore ARCHIVE",
    ),
    "query": ("""query --db DB 'r.table("TABLE").limit(10)'""",),
    "queries": ("queries --sort mean",),
    "dump": ("dump --table DB.TABLE -f FILE",),
    "export": ("export --table DB.TABLE --format csv --fields id,name",),
    "import": ("import -f FILE --table DB.TABLE",),
    "backups": ("backups --vault NAME",),
    "branch": ("branch create NAME", "branch list"),
    "branch create": ("branch create NAME --at 2h",),
    "vault add": ("vault add NAME URL",),
    "vault update": ("vault update NAME --window-days 14",),
}
_NOTES: Final = {
    "undo": "`rewinddb writes` lists the queries with their IDs, newest first.",
    "history": "For a whole table, `rewinddb writes DB.TABLE` lists the queries, and `rewinddb diff` the changed rows.",
    "backup": (
        "`rewinddb backup` takes a backup, `rewinddb backups` lists them, and `rewinddb verify` checks them.\n"
        "It goes to the vaults, which `rewinddb vault add` names. `rewinddb dump -f FILE` writes a file."
    ),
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
    return ("" if group else _lookup(name, _TASKS)) or _spelling_hint(name, known)


def option_hint(command: str, option: str, known: Collection[str]) -> str:
    """Says what does the job of an unknown option, or returns ""."""
    if option == "--branch" and "--connect" in known and not command.startswith("branch"):
        return _IN_BRANCH
    if option in _AMBIGUOUS_OPTIONS.get(command, ()):
        return ""
    if synonym := _synonym(option, _OPTION_SYNONYMS, known):
        return f"Did you mean `{synonym}`?"
    return _OPTION_TASKS.get((command, option)) or _spelling_hint(option, known)


def usage_examples(command: str) -> str:
    """Returns the lines that follow a usage error, each after a line break."""
    examples = "".join(f"\nExample: rewinddb {example}" for example in EXAMPLES.get(command, ()))
    return f"{examples}\n{_NOTES[command]}" if command in _NOTES else examples


def _spelling_hint(word: str, known: Collection[str]) -> str:
    near = [name for name in known if _is_typo(word.lower(), name)]
    return f"Did you mean `{near[0]}`?" if len(near) == 1 else ""


def _is_typo(word: str, name: str) -> bool:
    """Whether at most one letter is added, missing, wrong or swapped with the next.

    The first letter must be right. In a short name, a wrong letter makes another word, as with --at and --as.
    """
    same = next((at for at, letter in enumerate(word) if letter != name[at : at + 1]), len(word))
    if not word[:same].strip("-") or (word.startswith("-") and not word.startswith("--")):
        return False
    typed, right = word[same:], name[same:]
    has_wrong_letter = typed[1:] == right[1:] and len(name.strip("-")) > _SHORT_NAME_LETTERS
    return has_wrong_letter or right in (typed, typed[1:], typed[1:2] + typed[:1] + typed[2:]) or right[1:] == typed


def _lookup(word: str, by_words: dict[str, str]) -> str:
    return next((value for words, value in by_words.items() if word in words.split()), "")


def _synonym(word: str, groups: Sequence[Sequence[str]], known: Collection[str]) -> str:
    return next((other for group in groups if word in group for other in group if other in known), "")
