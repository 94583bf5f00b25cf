"""The prompt of `rewinddb shell`: multi-line editing, history and completion. A paste is always one input."""

from __future__ import annotations

import os
import re
import select
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import click
from prompt_toolkit import PromptSession
from prompt_toolkit.completion import CompleteEvent, Completer, Completion
from prompt_toolkit.document import Document
from prompt_toolkit.enums import DEFAULT_BUFFER
from prompt_toolkit.filters import has_focus
from prompt_toolkit.history import History
from prompt_toolkit.key_binding import KeyBindings, KeyPressEvent
from prompt_toolkit.key_binding.bindings.completion import display_completions_like_readline
from prompt_toolkit.output import create_output
from prompt_toolkit.shortcuts import CompleteStyle
from rethinkdb import r
from rethinkdb.ast import RqlQuery, Table

from rewinddb.cli.query_session import QuerySession
from rewinddb.cli.scripts.parser import is_incomplete

HISTORY_FILE: Final = "~/.rewinddb_history"
HISTORY_ENTRIES: Final = 1000
PASTE_GAP_S: Final = 0.02  # without bracketed paste, text that follows a key this closely counts as pasted

_MAY_HOLD_SECRET: Final = re.compile(r"passw|passphrase|secret|token", re.IGNORECASE)
_TABLE: Final = r"""(?:db\(["'](?P<db>[\w-]+)["']\)\.)?table\(["']"""
_OPEN_DB: Final = re.compile(r"""(?:\bdb\(["']|^\\use +)[\w-]*$""")
_OPEN_TABLE: Final = re.compile(rf"{_TABLE}[\w-]*$")
_OPEN_INDEX: Final = re.compile(rf"""{_TABLE}(?P<table>[\w-]+)["'].*\bindex *= *["'][\w-]*$""")


def completions(session: QuerySession, line: str, word: str) -> list[str]:
    """Returns the names that can follow `line`, which ends with their beginning `word`."""
    before = line.removesuffix(word)
    if _OPEN_DB.search(line):
        names = session.list_names(r.db_list())
    elif match := _OPEN_TABLE.search(line):
        names = session.list_names(r.db(match["db"] or session.db).table_list())
    elif match := _OPEN_INDEX.search(line):
        names = session.list_names(r.db(match["db"] or session.db).table(match["table"]).index_list())
    elif re.search(r"(?<![\w.])r\.$", before):
        names = dir(r)
    elif re.search(r"\bdb\([^()]*\)\.$", before):
        names = dir(r.db(session.db))
    elif re.search(r"\btable\([^()]*\)\.$", before):
        names = dir(Table)
    else:
        names = dir(RqlQuery) if before.endswith(".") else list(session.names)
    return sorted(name for name in names if name.startswith(word) and not name.startswith("_"))


class _QueryCompleter(Completer):
    def __init__(self, session: QuerySession) -> None:
        self._session = session

    def get_completions(self, document: Document, complete_event: CompleteEvent) -> Iterator[Completion]:
        line = document.current_line_before_cursor
        word = re.split(r"[^\w-]", line)[-1]
        quote = line.removesuffix(word)[-1:]
        closing = quote if quote in "\"'" and document.current_char != quote else ""
        for name in completions(self._session, line, word):
            yield Completion(name + closing, -len(word), display=name)


class _PrivateHistory(History):
    """A file that only its owner can read, without inputs that may hold a secret. A tab marks a continuation line."""

    def __init__(self) -> None:
        super().__init__()
        self._path = Path(HISTORY_FILE).expanduser()
        self._is_writable = True

    def load_history_strings(self) -> list[str]:
        text = self._path.read_text(encoding="utf-8", errors="replace") if os.access(self._path, os.R_OK) else ""
        return [entry.replace("\n\t", "\n") for entry in reversed(re.split(r"\n(?!\t)", text)) if entry]

    def store_string(self, string: str) -> None:
        if _MAY_HOLD_SECRET.search(string) or string[:1] in " \t" or not self._is_writable:
            return
        entries = [string.lstrip("\n").rstrip(), *self.load_history_strings()][:HISTORY_ENTRIES]
        text = "".join(entry.replace("\n", "\n\t") + "\n" for entry in reversed(entries))
        try:
            self._path.touch(0o600)
            self._path.write_text(text, encoding="utf-8", errors="replace")
        except OSError as error:
            self._is_writable = False
            click.echo(f"\nWarning: the history cannot be saved in {self._path}: {error.strerror}.", err=True)


def create_prompt(session: QuerySession) -> PromptSession[str]:
    keys = KeyBindings()
    keys.add("enter", filter=has_focus(DEFAULT_BUFFER))(_on_enter)
    keys.add("tab", filter=has_focus(DEFAULT_BUFFER))(_on_tab)
    keys.add("escape", "enter")(lambda event: event.current_buffer.insert_text("\n"))
    return PromptSession(
        multiline=True,
        prompt_continuation=lambda width, line, wraps: "" if wraps else "... ".rjust(width),
        key_bindings=keys,
        history=_PrivateHistory(),
        completer=_QueryCompleter(session),
        complete_style=CompleteStyle.READLINE_LIKE,
        enable_suspend=True,
        output=None if sys.stdout.isatty() else create_output(sys.stderr),
    )


def _on_enter(event: KeyPressEvent) -> None:
    """New lines are not indented, because that would change a paste which the terminal does not mark."""
    buffer = event.current_buffer
    if not buffer.document.on_last_line or _is_pasting(event) or is_incomplete(buffer.text):
        buffer.insert_text("\n")
    else:
        buffer.validate_and_handle()


def _on_tab(event: KeyPressEvent) -> None:
    buffer = event.current_buffer
    if _is_pasting(event):
        buffer.insert_text("\t")
    elif buffer.document.current_line_before_cursor.strip():
        display_completions_like_readline(event)
    else:
        buffer.insert_text("    ")


def _is_pasting(event: KeyPressEvent) -> bool:
    queue, terminal = event.key_processor.input_queue, event.app.input
    if not queue and select.select([terminal.fileno()], [], [], PASTE_GAP_S)[0]:
        queue.extend(terminal.read_keys())
    return any(key.data.isprintable() or key.data.isspace() for key in queue)
