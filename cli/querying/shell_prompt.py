"""The prompt of `rewinddb shell`: multi-line editing, history and completion. A paste is always one input."""

import ast
import asyncio
import codeop
import os
import re
import select
import sys
import threading
import warnings
from collections.abc import Iterable, Iterator
from concurrent.futures import Future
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
from rethinkdb.ast import DB, RqlQuery, Table

from rewinddb.cli.querying.describing import field_names
from rewinddb.cli.querying.query_session import QuerySession
from rewinddb.cli.querying.script_text import join_chains
from rewinddb.dump.driver_client import log as connection_log

HISTORY_FILE: Final = "~/.rewinddb_history"
HISTORY_ENTRIES: Final = 1000
PASTE_GAP_S: Final = 0.02  # without bracketed paste, text that follows a key this closely counts as pasted

_THREAD_NAME: Final = "completion"
_DRIVER_INTERNALS: Final = re.compile(
    r"_|(ast|build|compose|connection_type|errors|make_connection|net|optargs|query|set_loop_type|statement|term_type)$"
    r"|[A-Z](?!eql\w+Error$)"
)
_MAY_HOLD_SECRET: Final = re.compile(r"passw|passphrase|secret|token", re.IGNORECASE)
_TABLE: Final = r"""(?:db\(["'](?P<db>[\w-]+)["']\)\.)?table\(["']"""
_OPEN_DB: Final = re.compile(r"""(?:\bdb\(["']|^\\(?:use|dt) +)[\w-]*$""")
_OPEN_TABLE: Final = re.compile(rf"{_TABLE}[\w-]*$")
_OPEN_INDEX: Final = re.compile(rf"""{_TABLE}(?P<table>[\w-]+)["'].*\bindex *= *["'][\w-]*$""")
_DESCRIBED_TABLE: Final = re.compile(r"^\\d +(?:(?P<db>[\w-]+)\.)?[\w-]*$")
_FIELD_TERMS: Final = "avg|eq_join|get_field|group|has_fields|max|min|order_by|pluck|sum|with_fields|without|asc|desc"
_BEFORE_FIELD: Final = "|".join(
    (
        r"\{|\{[^{}]*:[^\[{}]*,",  # a key of an object
        r"[\w)]\[",  # a subscript
        rf"\b(?:{_FIELD_TERMS})\((?:[^()]*,)?",
    )
)
_OPEN_FIELD: Final = re.compile(rf"""{_TABLE}(?P<table>[\w-]+)["'](?!.*\btable\().*(?:{_BEFORE_FIELD}) *["'][\w-]*$""")


def _names_query(line: str, db: str) -> RqlQuery | None:
    """Returns the query for the names that can follow `line`, if only the server knows them."""
    if _OPEN_DB.search(line):
        return r.db_list()
    if match := _OPEN_TABLE.search(line) or _DESCRIBED_TABLE.search(line):
        return r.db(match["db"] or db).table_list()
    if match := _OPEN_INDEX.search(line):
        return r.db(match["db"] or db).table(match["table"]).index_list()
    if match := _OPEN_FIELD.search(line):
        return field_names(r.db(match["db"] or db).table(match["table"]))
    return None


def local_names(before: str, variables: Iterable[str]) -> list[str]:
    """Returns the terms or variables that can follow the text `before`."""
    if not before.endswith("."):
        return [name for name in variables if not name.startswith("_")]
    if re.search(r"(?<![\w.])r\.$", before):
        names = dir(r)
    elif re.search(r"\bdb\([^()]*\)\.$", before):
        names = dir(DB)
    else:
        names = dir(Table if re.search(r"\btable\([^()]*\)\.$", before) else RqlQuery)
    return [name for name in names if not _DRIVER_INTERNALS.match(name)]


class _QueryCompleter(Completer):
    """Requests names from the server in a thread, so that the prompt stays usable while the server does not answer."""

    def __init__(self, session: QuerySession) -> None:
        self._session = session
        self._listed: list[str] | None = None
        self._listing = threading.Lock()  # one request at a time
        connection_log.addFilter(lambda record: record.threadName != _THREAD_NAME)  # it would write into the prompt

    def complete(self, event: KeyPressEvent) -> None:
        self._listed = None
        query = _names_query(event.current_buffer.document.current_line_before_cursor, self._session.db)
        if query is None:
            display_completions_like_readline(event)
        else:
            event.app.create_background_task(self._complete_later(event, event.current_buffer.document, query))

    async def _complete_later(self, event: KeyPressEvent, document: Document, query: RqlQuery) -> None:
        names: Future[list[str]] = Future()

        def request() -> None:
            with self._listing:
                if names.set_running_or_notify_cancel():
                    names.set_result(self._session.list_names(query))

        threading.Thread(target=request, name=_THREAD_NAME, daemon=True).start()  # an executor would delay the exit
        listed = await asyncio.wrap_future(names)
        if event.current_buffer.document == document:
            self._listed = listed
            display_completions_like_readline(event)

    def get_completions(self, document: Document, complete_event: CompleteEvent) -> Iterator[Completion]:
        line = document.current_line_before_cursor
        word = re.split(r"[^\w-]", line)[-1]
        before = line.removesuffix(word)
        closing = before[-1:] if before[-1:] in "\"'" and document.current_char != before[-1:] else ""
        for name in sorted(local_names(before, self._session.names) if self._listed is None else self._listed):
            if name.startswith(word):
                text = _as_string_content(name)
                yield Completion(text + closing, -len(word), display=text)


def _as_string_content(name: str) -> str:
    """Escapes a field's name, which is data and must not end the string that it completes."""
    return "".join(f"\\{character}" if character in "\"'" else repr(character)[1:-1] for character in name)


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
    keys, completer = KeyBindings(), _QueryCompleter(session)
    keys.add("enter", filter=has_focus(DEFAULT_BUFFER))(_on_enter)
    keys.add("tab", filter=has_focus(DEFAULT_BUFFER))(lambda event: _on_tab(event, completer))
    keys.add("escape", "enter")(lambda event: event.current_buffer.insert_text("\n"))
    return PromptSession(
        multiline=True,
        prompt_continuation=lambda width, line, wraps: "" if wraps else "... ".rjust(width),
        key_bindings=keys,
        history=_PrivateHistory(),
        completer=completer,
        complete_style=CompleteStyle.READLINE_LIKE,
        enable_suspend=True,
        output=None if sys.stdout.isatty() else create_output(sys.stderr),
    )


def is_incomplete(text: str) -> bool:
    """Whether the prompt should wait for another line. A block is complete after a blank line."""
    with warnings.catch_warnings(action="ignore"):
        try:
            if codeop.compile_command(text, symbol="exec") is None:
                return True
            statements = ast.parse(text).body
        except SyntaxError, ValueError, RecursionError:
            return False  # running it reports the error
    ends_with_block = bool(statements) and not {"body", "cases"}.isdisjoint(statements[-1]._fields)
    return ends_with_block and bool(text.rpartition("\n")[2].strip())


def _on_enter(event: KeyPressEvent) -> None:
    """New lines are not indented, because that would change a paste which the terminal does not mark."""
    buffer = event.current_buffer
    if not buffer.document.on_last_line or _is_pasting(event) or is_incomplete(join_chains(buffer.text)):
        buffer.insert_text("\n")
    else:
        buffer.validate_and_handle()


def _on_tab(event: KeyPressEvent, completer: _QueryCompleter) -> None:
    buffer = event.current_buffer
    if _is_pasting(event):
        buffer.insert_text("\t")
    elif buffer.document.current_line_before_cursor.strip():
        completer.complete(event)
    else:
        buffer.insert_text("    ")


def _is_pasting(event: KeyPressEvent) -> bool:
    queue, terminal = event.key_processor.input_queue, event.app.input
    if not queue and select.select([terminal.fileno()], [], [], PASTE_GAP_S)[0]:
        queue.extend(terminal.read_keys())
    return any(key.data.isprintable() or key.data.isspace() for key in queue)
