"""Decodes users' files to UTF-8 for import and restore.

A byte order mark determines the encoding. Without one it is what the user names, or UTF-8. An import continues in
another encoding if the first non-ASCII bytes clearly identify one (`encodings`). Any other invalid bytes are an error
that names their line.
"""

from __future__ import annotations

import codecs
import re
from collections.abc import Callable

from rewinddb.dump.formats.encodings import ENCODINGS, SAMPLE_BYTES, EncodingCandidate, detect_encoding
from rewinddb.model.errors import BadSetting, UnfitArchive
from rewinddb.model.text_files import MAX_BOM_BYTES, detect_bom

# These decode almost any bytes, so UTF-8 input would be garbled without an error.
_WESTERN = {"cp1252", "iso8859-1", "iso8859-15", "cp850", "mac-roman"}
_UTF_16 = re.compile(rb"[^\0]\0[^\0]\0|\0[^\0]\0[^\0]")  # two ASCII characters
_CONTEXT_BYTES = 100
_EXAMPLE_CHARACTERS = 40
_UNSUPPORTED_CODECS = {"idna", "punycode", "undefined", "unicode_escape", "raw_unicode_escape"}


def parse_encoding(name: str) -> str:
    """Returns Python's canonical name of a text encoding. Raises BadSetting."""
    try:
        info = codecs.lookup(name.strip())
    except (LookupError, ValueError):
        info = None
    if info is None or not info._is_text_encoding or info.name.replace("-", "_") in _UNSUPPORTED_CODECS:
        raise BadSetting(f"Unknown encoding: {name!r}.", "Usual ones are utf-8, utf-16, windows-1252 and latin-1.")
    return info.name


class TextDecoder:
    """Decodes the bytes from `read` into UTF-8 without a BOM.

    Args:
        name: the file's name, for errors.
        encoding: as `parse_encoding` returns it. A BOM takes precedence.
        suggest_encoding: whether the user can pass --encoding, so that hints apply.
        note: receives a message about a detected encoding. Without it, none is detected.
    """

    def __init__(
        self,
        read: Callable[[int], bytes],
        name: str,
        encoding: str | None = None,
        *,
        suggest_encoding: bool = True,
        note: Callable[[str], None] | None = None,
    ) -> None:
        self._read = read
        self._name = name
        self._encoding = None if encoding in ("utf-8", "utf-8-sig") else encoding
        self._suggest_encoding = suggest_encoding
        self._note = note if encoding is None else None  # also None once the text is known to be UTF-8
        self._equivalent: list[str] = []  # detected encodings that agree on all text so far
        self._decoder: codecs.IncrementalDecoder | None = None
        self._started = False
        self._is_at_start = True
        self._may_be_utf8 = False
        self._rest = b""
        self._lines = 0

    def read(self, size: int) -> bytes:
        """Returns about `size` bytes of whole characters; b"" at the end."""
        while True:
            chunk = self._read(size) if self._started else self._begin(size)
            text = self._validate_utf8(chunk) if self._decoder is None else self._transcode(self._decoder, chunk)
            self._lines += text.count(b"\n")
            while self._is_at_start and text.startswith(codecs.BOM_UTF8):  # some programs add a second BOM
                text = text.removeprefix(codecs.BOM_UTF8)
            self._is_at_start = self._is_at_start and not text
            if text or not chunk:
                return text

    def _begin(self, size: int) -> bytes:
        """Determines the encoding and returns the first bytes after the BOM."""
        self._started = True
        start = b""
        while len(start) < MAX_BOM_BYTES and (more := self._read(max(size, MAX_BOM_BYTES))):
            start += more
        marked, mark = detect_bom(start)
        if marked is None and self._encoding is None and b"\0" in start[:MAX_BOM_BYTES]:
            likely = "utf-16-be" if start[:1] == b"\0" else "utf-16-le"
            if self._note is None or not _UTF_16.match(start):
                raise self._input_error(
                    1, "is not UTF-8, but probably UTF-16 without a byte order mark", f"Try --encoding {likely}."
                )
            self._note(f"{self._name} is read as {likely}.")
            self._encoding = likely
        if marked is not None:
            self._note = None
        encoding = marked or self._encoding
        if encoding not in (None, "utf-8"):
            self._decoder = codecs.getincrementaldecoder(encoding)()
            self._may_be_utf8 = encoding in _WESTERN
        return start[mark:] or self._read(size)

    def _validate_utf8(self, chunk: bytes) -> bytes:
        text = self._rest + chunk if self._rest else chunk
        self._rest = b""
        if text.isascii():
            return text
        try:
            _, end = codecs.utf_8_decode(text, "strict", not chunk)
        except UnicodeDecodeError as error:
            return self._detect(text, error.start)
        self._rest = text[end:]
        if not text[:end].isascii():
            self._note = None
        return text[:end]

    def _detect(self, text: bytes, invalid_at: int) -> bytes:
        """Continues in another encoding from the start of `text`, or raises UnfitArchive."""
        line = self._lines + _count_line_endings(text[:invalid_at]) + 1
        start = max(text.rfind(mark, 0, invalid_at) for mark in (b"\n", b"\r", b" ")) + 1
        start = max(start, invalid_at - _CONTEXT_BYTES)
        chunks, size = [text], len(text) - start
        while size < SAMPLE_BYTES and (chunk := self._read(SAMPLE_BYTES)):
            chunks.append(chunk)
            size += len(chunk)
        text = b"".join(chunks)
        if _is_mostly_utf8(text[: start + SAMPLE_BYTES]):
            raise self._input_error(
                line, "is UTF-8 in part, and damaged or in another encoding elsewhere", "Fix that line."
            )
        detection = detect_encoding(text[start : start + SAMPLE_BYTES])
        if self._note is None or not detection.is_clear:
            raise self._input_error(line, "is not UTF-8", detection.hint())
        return self._transcode(self._use(detection.candidates[0]), text)

    def _use(self, candidate: EncodingCandidate) -> codecs.IncrementalDecoder:
        """Switches to the first of several detected encodings, which agree on all text so far."""
        assert self._note is not None
        self._equivalent = encodings = candidate.encodings
        if self._decoder is None or self._encoding != encodings[0]:
            pending = (b"", 0) if self._decoder is None else self._decoder.getstate()
            self._encoding = encodings[0]
            self._decoder = codecs.getincrementaldecoder(self._encoding)()
            self._decoder.setstate(pending)
            self._note(
                f"{self._name} is not UTF-8, and is read as {self._encoding} ({ENCODINGS[self._encoding]}), which "
                f"gives {candidate.words[0][:_EXAMPLE_CHARACTERS]!r}. If that is wrong, use --encoding."
            )
        return self._decoder

    def _narrow(self, decoder: codecs.IncrementalDecoder, chunk: bytes) -> codecs.IncrementalDecoder:
        """Decides again if the encodings that have agreed so far read this chunk differently."""
        text = decoder.getstate()[0] + chunk
        texts = {codecs.getincrementaldecoder(name)("replace").decode(text) for name in self._equivalent}
        if len(texts) == 1:
            return decoder
        detection = detect_encoding(text, self._equivalent)
        if not detection.is_clear:
            raise self._input_error(self._lines + 1, "is not UTF-8", detection.hint())
        return self._use(detection.candidates[0])

    def _transcode(self, decoder: codecs.IncrementalDecoder, chunk: bytes) -> bytes:
        if self._may_be_utf8 and not chunk.isascii():
            self._reject_utf8(chunk)
        if len(self._equivalent) > 1 and not chunk.isascii():
            decoder = self._narrow(decoder, chunk)
        try:
            return decoder.decode(chunk, final=not chunk).encode("utf-8")
        except UnicodeError as error:
            line = self._lines + 1
            if isinstance(error, UnicodeDecodeError):
                line += error.object[: error.start].decode(error.encoding, "replace").count("\n")
            whole_lines = chunk.partition(b"\n")[2] if self._lines and line > self._lines + 1 else chunk
            hint = detect_encoding(whole_lines).hint() if self._encoding else ""
            raise self._input_error(
                line, f"is not {self._encoding or 'in the encoding of its byte order mark'} ({error})", hint
            ) from error

    def _reject_utf8(self, chunk: bytes) -> None:
        """Raises UnfitArchive if the first non-ASCII characters are valid UTF-8, which rules out the given encoding."""
        self._may_be_utf8 = False
        try:
            text, _ = codecs.utf_8_decode(chunk, "strict", False)
        except UnicodeDecodeError:
            return
        if text.isascii():  # the chunk ends within the first non-ASCII character
            self._may_be_utf8 = True
            return
        line = self._lines + 1 + next(at for at, row in enumerate(text.split("\n")) if not row.isascii())
        raise self._input_error(line, f"is UTF-8, not {self._encoding}", "Leave out --encoding.")

    def _input_error(self, line: int, what: str, hint: str) -> UnfitArchive:
        return UnfitArchive(f"The file {self._name} {what}: see line {line}.", hint if self._suggest_encoding else "")


def _is_mostly_utf8(sample: bytes) -> bool:
    """Whether well-formed multi-byte characters clearly outnumber the bytes that are not UTF-8."""
    text = sample.decode("utf-8", "replace")
    invalid = text.count("\ufffd")
    return len(text) - len(text.encode("ascii", "ignore")) - invalid >= 2 * invalid


def _count_line_endings(text: bytes) -> int:
    """Counts LF line endings, or CR if there are none."""
    return text.count(b"\n") or text.count(b"\r")
