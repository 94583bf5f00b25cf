"""Turns the input of `rewinddb query` and `rewinddb shell` into Python text, line for line.

It removes a common margin, replaces the shell's commands with calls, and holds back the statements that more input
could continue. Only the beginnings of logical lines are examined, so the contents of strings are never changed.
"""

import re
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Final

from rewinddb.model.errors import BadSetting

COMMAND_FUNCTION: Final = "__command__"  # the global name of the function that executes a command
_COMMAND_WORDS: Final = {"exit": "\\q", "quit": "\\q", "help": "\\?"}
_COMMAND: Final = re.compile(r"[ \t]*\\\S[^\n]*\n?")
_TOKEN: Final = re.compile(
    r"""\#[^\n]* | ("{3}|'{3}) (?:\\.|.)*? (?:\1|\\?\Z) | (["']) (?:\\.|[^\\\n])*? (?:\2|\\?\Z) | \\\n | [][(){}\n]""",
    re.DOTALL | re.VERBOSE,
)
_BLOCK: Final = re.compile(r"(?:if|for|while|try|with|def|class|async)\b|@")
_CLAUSE: Final = re.compile(r"(?:elif|else|except|finally)\b")
_METHOD: Final = re.compile(r"\.[^\W\d]")


@dataclass(frozen=True, slots=True)
class _Line:
    """A logical line. `code` is its `text` without the indentation, a final comment and the line end."""

    text: str
    indent: str
    code: str
    is_complete: bool

    @property
    def is_command(self) -> bool:
        return self.code.startswith("\\") and _COMMAND.match(self.code) is not None


def _logical_lines(text: str) -> Iterator[_Line]:
    start = 0
    while start < len(text):
        end, code_end, is_complete = _line_end(text, start)
        code = text[start:code_end].lstrip(" \t")
        yield _Line(text[start:end], text[start : code_end - len(code)], code.rstrip(), is_complete)
        start = end


def _line_end(text: str, start: int) -> tuple[int, int, bool]:
    """Returns where a logical line ends, where its code ends, and whether it has its line end."""
    if command := _COMMAND.match(text, start):
        return command.end(), command.end(), command[0].endswith("\n")
    depth, comment = 0, None
    for token in _TOKEN.finditer(text, start):
        depth += (token[0] in ("(", "[", "{")) - (token[0] in (")", "]", "}"))
        if token[0] == "\n" and depth <= 0:
            return token.end(), (comment or token).start(), True
        comment = token if token[0].startswith("#") else None
    return len(text), comment.start() if comment else len(text), False


class ScriptText:
    """The text of one script, which may arrive in parts.

    Args:
        check_command: makes it a script of the shell. Raises BadSetting for an unknown command.
        margin: the indentation of its top level; by default that of its first statement.
    """

    def __init__(self, check_command: Callable[[str], object] | None = None, margin: str | None = None) -> None:
        self.next_line = 1
        self._check_command = check_command
        self._margin = margin
        self._pending = ""
        self._follows_return = False

    def take(self, part: str, *, is_last: bool = True) -> str:
        """Adds a part, and returns the statements that are now complete. Raises BadSetting."""
        text = re.sub(r"\r\n?", "\n", part.removeprefix("\n") if self._follows_return else part)
        self._follows_return = part.endswith("\r")
        lines = list(_logical_lines((self._pending + text).removeprefix("\ufeff")))
        if self._margin is None:
            statements = (line for line in lines if line.code and not line.is_command)
            self._margin = next((line.indent for line in statements), None)
        count = len(lines) if is_last else self._count_complete(lines)
        self._pending = "".join(line.text for line in lines[count:])
        return "".join(self._translate(lines[:count]))

    def _count_complete(self, lines: list[_Line]) -> int:
        """A block is complete once a later statement follows it, because a blank line does not end it."""
        block, previous = None, ""
        for at, line in enumerate(lines):
            if not line.is_complete and "\n" not in line.text:
                return at if block is None else block
            is_top = line.indent == self._margin or (line.is_command and not line.indent)
            if line.code and is_top and not _CLAUSE.match(line.code) and not previous.startswith("@"):
                block = at if _BLOCK.match(line.code) or line.code.endswith(":") or not line.is_complete else None
            elif line.code and block is None and not line.is_complete:
                return at
            previous = line.code or previous
        return len(lines) if block is None else block

    def _translate(self, lines: list[_Line]) -> Iterator[str]:
        margin, is_in_block = self._margin or "", False
        for line in lines:
            command = line.code if line.is_command else _COMMAND_WORDS.get(line.code)
            if self._check_command is not None and command is not None:
                self._check_command(command)
                indent = line.indent.removeprefix(margin) if is_in_block else ""
                yield f"{indent}{COMMAND_FUNCTION}({command!r})\n"
                if command == "\\q" and not indent:
                    return  # the rest need not be Python
                is_in_block = bool(indent)
            elif line.code and not line.indent.startswith(margin):
                message = f"Line {self.next_line} is not valid Python: unexpected indent of the lines above it."
                raise BadSetting(message, "Give all statements of the top level the same indentation.")
            else:
                yield line.text.removeprefix(margin)
                is_in_block = (line.indent != margin or line.code.endswith(":")) if line.code else is_in_block
            self.next_line += line.text.count("\n")


def join_chains(text: str) -> str:
    """Joins each line that begins with `.method` to the line above it, as in a chain that was copied from brackets."""
    lines: list[str] = []
    above = None
    for line in _logical_lines(text):
        if above is not None and _METHOD.match(line.code):
            at, start = above
            lines[at:] = [f"{start.indent}{start.code} \\\n", *["\\\n"] * (len(lines) - at - 1)]
        if line.code or not line.text.strip():  # a comment does not end a chain, but a blank line does
            above = (len(lines), line) if line.code else None
        lines.append(line.text)
    return "".join(lines)
