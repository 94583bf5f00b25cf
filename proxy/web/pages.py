"""Content served on the HTTP port: the console's static files and the metrics.

The content security policy lets pages load and run only this server's files. They are built from `console/` into
`proxy/console/`. Asset URLs contain a content hash, so browsers can cache them indefinitely.
"""

import gzip
import hashlib
from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from functools import cached_property
from importlib import resources
from typing import TYPE_CHECKING, Final

import orjson

from rewinddb.operating_system.late_imports import LateImport
from rewinddb.proxy.server_state import ServerState
from rewinddb.proxy.web.http_reql import ConnectToBranch
from rewinddb.reql import terms as _terms  # noqa: F401  (fills the term registry)
from rewinddb.reql.syntax.ids import Term
from rewinddb.reql.syntax.registry import TERMS
from rewinddb.reql.terms.help import HELP

if TYPE_CHECKING:
    from rewinddb.proxy.web.metrics_page import MetricsPage

_CONTENT_SECURITY_POLICY: Final = (
    "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' data:; connect-src 'self'; "
    "base-uri 'none'; form-action 'none'; frame-ancestors 'none'"
)
_CONTENT_TYPES: Final = {
    "html": "text/html; charset=utf-8",
    "js": "text/javascript; charset=utf-8",
    "css": "text/css; charset=utf-8",
    "svg": "image/svg+xml",
}
SMALL_BYTES: Final = 16 << 10
_CACHE_FOREVER: Final = "public, max-age=31536000, immutable"


@dataclass(frozen=True, slots=True)
class HttpContent:
    """The server state that the HTTP routes expose.

    Attributes:
        name: The server's name.
        environment: A user-defined label for the server's purpose.
        state: Returns the current readiness state.
        permissions: Returns a user's effective permissions by scope.
    """

    name: str
    metrics: LateImport[MetricsPage]
    environment: str = ""
    state: Callable[[], ServerState] = lambda: ServerState.READY
    connect_to_branch: ConnectToBranch = lambda name, address, on_close: None
    permissions: Callable[[str], Mapping[str, list[str]]] = lambda user: {}


@dataclass(frozen=True)
class StaticFile:
    content: bytes
    headers: dict[str, str]

    @property
    def is_cheap_to_compress(self) -> bool:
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


def load_static_files() -> dict[bytes, StaticFile]:
    """Loads the static files, by URL path."""
    directory = resources.files("rewinddb.proxy") / "console"
    assets = {file.name: file.read_bytes() for file in (directory / "assets").iterdir()}
    asset_prefix = f"assets/{_version(assets)}/".encode()
    text = (directory / "index.html").read_bytes().replace(b"./assets/", b"./" + asset_prefix)
    index = _static_file("index.html", text, "no-cache")
    found = {b"/": index, b"/explorer": index}
    for name, content in assets.items():
        found[b"/" + asset_prefix + name.encode()] = _static_file(name, content, _CACHE_FOREVER)
    terms = _static_file("terms.js", terms_json(), "no-cache")
    found[b"/explorer/terms.json"] = replace(terms, headers={**terms.headers, "content-type": "application/json"})
    return found


def _version(assets: Mapping[str, bytes]) -> str:
    """Returns a hash that identifies the console build."""
    digest = hashlib.sha256()
    for name, content in sorted(assets.items()):
        digest.update(b"%s %d " % (name.encode(), len(content)) + content)
    return digest.hexdigest()[:12]


def _static_file(name: str, content: bytes, cache_control: str) -> StaticFile:
    headers = {
        "content-type": _CONTENT_TYPES[name.rpartition(".")[2]],
        "content-security-policy": _CONTENT_SECURITY_POLICY,
        "cache-control": cache_control,
        "vary": "accept, accept-encoding",
        "x-frame-options": "DENY",
        "referrer-policy": "no-referrer",
    }
    return StaticFile(content, headers)
