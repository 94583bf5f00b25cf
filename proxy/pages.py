"""Content served on the HTTP port: the console's static files and the metrics registry.

The content security policy lets pages load and run only this server's files. They are built from `console/` into
`proxy/console/`. Asset URLs contain a content hash, so browsers can cache them indefinitely.
"""

from __future__ import annotations

import gzip
import hashlib
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, replace
from functools import cached_property, partial
from importlib import resources
from typing import Any, Final

import orjson
from prometheus_client import CollectorRegistry, Metric

from rewinddb.proxy.reql import terms as _terms  # noqa: F401  (fills the table
from rewinddb.proxy.reql.ids import Term
from rewinddb.proxy.reql.permissions import ADMIN, SYSTEM_DB
from rewinddb.proxy.reql.registry import TERMS
from rewinddb.proxy.reql.terms.help import HELP
from rewinddb.proxy.server_state import State

MayRead = Callable[[str, str, str], bool]
"""(user, database, table) -> whether the user may read it."""

_TOLD_BY: Final = {
    "vault": "vaults",
    "member": "members",
    "source": "sources",
}  # metric label -> the system table whose read permission it requires

_POLICY: Final = (
    "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' data:; connect-src 'self'; "
    "base-uri 'none'; form-action 'none'; frame-ancestors 'none'"
)
_TYPES: Final = {
    "html": "text/html; charset=utf-8",
    "js": "text/javascript; charset=utf-8",
    "css": "text/css; charset=utf-8",
    "svg": "image/svg+xml",
}
SMALL_BYTES: Final = 16 << 10
_KEEP: Final = "public, max-age=31536000, immutable"


@dataclass(frozen=True, slots=True)
class Pages:
    """The server state that the HTTP routes expose.

    Attributes:
        name: The server's name.
        registry: All metric collectors.
        may_read: Decides which tables' metrics a user sees.
        environment: A user-defined label for the server's purpose.
        state: Returns the current readiness state.
    """

    name: str
    registry: CollectorRegistry
    may_read: MayRead
    environment: str = ""
    state: Callable[[], State] = lambda: State.READY

    def figures_for(self, user: str) -> Any:
        """Returns the metrics visible to a user. Those of a table, vault or member require read permission on it."""
        return self.registry if user == ADMIN else _Visible(self, user)


class _Visible:
    """A registry for `generate_latest`, filtered by a user's permissions."""

    def __init__(self, pages: Pages, user: str) -> None:
        self._pages = pages
        self._user = user

    def collect(self) -> Iterator[Metric]:
        for metric in self._pages.registry.collect():
            samples = [sample for sample in metric.samples if self._is_visible(sample.labels)]
            if samples or not metric.samples:
                shown = Metric(metric.name, metric.documentation, metric.type, metric.unit)
                shown.samples = samples
                yield shown

    def _is_visible(self, labels: dict[str, str]) -> bool:
        may_read = partial(self._pages.may_read, self._user)
        if "table" in labels:  # `stats` lists all tables
            return may_read(labels.get("db", ""), labels["table"]) or may_read(SYSTEM_DB, "stats")
        return all(may_read(SYSTEM_DB, table) for label, table in _TOLD_BY.items() if label in labels)


@dataclass(frozen=True)
class Page:
    """A static file."""

    content: bytes
    headers: dict[str, str]

    @property
    def is_packed_fast(self) -> bool:
        """Whether `packed` takes at most a millisecond, because the file is small or already compressed."""
        return len(self.content) < SMALL_BYTES or "packed" in self.__dict__

    @cached_property
    def packed(self) -> bytes:
        """The gzip-compressed content."""
        return gzip.compress(self.content, 9, mtime=0)

    @cached_property
    def tag(self) -> bytes:
        """The ETag."""
        return b'W/"%s"' % hashlib.sha256(self.content).hexdigest()[:20].encode()


def terms_json() -> bytes:
    """Returns the term table for the editor: [[name, number, minimum arguments, [option, ...], *help], ...]."""
    rows = [
        [
            Term(number).name,
            number,
            spec.low,
            [name for name in spec.optargs if not name.startswith("_")],
            *HELP.get(Term(number), ()),
        ]
        for number, spec in sorted(TERMS.items())
    ]
    return orjson.dumps(rows)


def files() -> dict[bytes, Page]:
    """Loads the static files, by URL path."""
    folder = resources.files("rewinddb.proxy") / "console"
    assets = {file.name: file.read_bytes() for file in (folder / "assets").iterdir()}
    place = f"assets/{_version(assets)}/".encode()
    text = (folder / "index.html").read_bytes().replace(b"./assets/", b"./" + place)
    index = _page("index.html", text, "no-cache")
    found = {b"/": index, b"/explorer": index}
    for name, content in assets.items():
        found[b"/" + place + name.encode()] = _page(name, content, _KEEP)
    terms = _page("terms.js", terms_json(), "no-cache")
    found[b"/explorer/terms.json"] = replace(terms, headers={**terms.headers, "content-type": "application/json"})
    return found


def _version(assets: Mapping[str, bytes]) -> str:
    """Returns a hash that identifies the console build."""
    digest = hashlib.sha256()
    for name, content in sorted(assets.items()):
        digest.update(b"%s %d " % (name.encode(), len(content)) + content)
    return digest.hexdigest()[:12]


def _page(name: str, content: bytes, keep: str) -> Page:
    headers = {
        "content-type": _TYPES[name.rpartition(".")[2]],
        "content-security-policy": _POLICY,
        "cache-control": keep,
        "vary": "accept, accept-encoding",
        "x-frame-options": "DENY",
        "referrer-policy": "no-referrer",
    }
    return Page(content, headers)
