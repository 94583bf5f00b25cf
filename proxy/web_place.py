"""Where a request to the web port comes from: by which name it addresses the server, from whose page, and whether a
proxy stands between. Pure.

Two kinds of strangers reach a server that only listens to its own machine. Another site's page makes the browser send
requests, and may have its name lead to 127.0.0.1. And a proxy passes on what comes from other machines.

One rule: a server whose `admin` has no password trusts what is surely from its own machine or by a name of its own, and
nothing else. What a header does not say is not taken for a yes.
"""

from __future__ import annotations

import ipaddress
import re
from collections.abc import Callable, Collection
from dataclasses import dataclass
from typing import Any, Final

_HOST: Final = re.compile(r"(?:\[([0-9a-f:.]+)\]|([^\s:/?#@\[\]\\,]+))(?::([0-9]{0,5}))?", re.IGNORECASE)
_ORIGIN: Final = re.compile(r"(https?)://([^/]*)", re.IGNORECASE)
_PORTS: Final = {"http": "80", "https": "443"}
_PROXIES_SAY: Final = frozenset(
    {
        b"forwarded", b"via", b"x-real-ip", b"x-client-ip", b"x-cluster-client-ip", b"client-ip", b"true-client-ip",
        b"cf-connecting-ip", b"fastly-client-ip", b"x-original-forwarded-for", b"x-original-host", b"x-forwarded",
        b"x-envoy-external-address", b"x-proxyuser-ip",
    }
)  # fmt: skip


class BadHost(ValueError):
    """A request names no host, or none that could be one."""


class OtherSite(ValueError):
    """Another site's page made the request."""


@dataclass(frozen=True, slots=True)
class Place:
    """Where a request comes from.

    has_own_name: it was surely meant for this server. is_passed_on: a proxy says that it has passed it on. is_direct:
    it was addressed to this very port. is_secure: the browser speaks TLS, to this server or to a proxy. address: the
    client's, as far as it is known.
    """

    has_own_name: bool
    is_passed_on: bool
    is_direct: bool
    is_secure: bool
    address: str


def header(request: Any, name: str) -> str | None:
    """The last header of that name as text. Any bytes can be such a text, so nothing fails."""
    found = request.requestHeaders.getRawHeaders(name.encode())
    return found[-1].decode("latin-1") if found else None


def place_of(request: Any, own_names: Collection[str], settings_names: Collection[str]) -> Place:
    """own_names: of this machine, in lower case; settings_names: those of the setting `http.hosts`, which may stand for
    a proxy. Raises BadHost or OtherSite."""
    is_http_1_0 = request.clientproto == b"HTTP/1.0"
    # The header is optional in HTTP/1.0. Browsers and proxies always send it.
    hosts = request.requestHeaders.getRawHeaders(b"host") or [b"localhost" if is_http_1_0 else b""]
    if len(hosts) > 1:
        raise BadHost("The request names several hosts.")
    name, port = split_host(hosts[0].decode("latin-1"))
    own = request.getHost()
    own_port, peer = str(getattr(own, "port", "")), str(getattr(request.getClientAddress(), "host", ""))
    forwarded = _said(request, "host")
    origin = header(request, "origin")
    scheme = ""
    if origin is not None:
        scheme = _check_origin(origin, (name, port), forwarded, own_port, settings_names)
    is_loopback = name == "localhost" or _is_ip(name, lambda ip: ip.is_loopback)
    by_tls = bool(request.isSecure())
    # A page over HTTPS that reaches a plain port came through a proxy that has a certificate for that name.
    has_own_name = by_tls or scheme == "https" or _is_ip(name) or _matches(name, {*own_names, *settings_names})
    is_here = is_loopback or ((name in own_names or _is_ip(name)) and port == own_port)
    # By default nginx forwards with HTTP/1.0 and adds no header. Simple scrapers look the same, and only read metrics.
    is_passed_on = _has_proxy_header(request) or (is_http_1_0 and not _is_scrape(request))
    return Place(
        has_own_name,
        is_passed_on,
        is_here and not is_passed_on,
        by_tls or scheme == "https" or _said(request, "proto").partition(",")[0].strip().lower() == "https",
        _client(request, peer),
    )


def split_host(host: str) -> tuple[str, str]:
    """(name in lower case, port or "") of a Host header. Raises BadHost."""
    found = _HOST.fullmatch(host.strip())
    if found is None:
        raise BadHost("The request names no host." if not host else "The request names a host that cannot be one.")
    return (found[1] or found[2].removesuffix(".")).lower(), found[3] or ""


def _check_origin(
    origin: str, host: tuple[str, str], forwarded: str, own_port: str, settings_names: Collection[str]
) -> str:
    """The scheme of the page that made a request. Raises OtherSite unless the page is of this server."""
    found = _ORIGIN.fullmatch(origin.strip())
    try:
        if found is not None:
            scheme = found[1].lower()
            name, port = split_host(found[2])
            port = port or _PORTS[scheme]
            if _matches(name, settings_names):
                return scheme
            for other, other_port in (host, *map(split_host, forwarded.split(",") if forwarded else ())):
                # A proxy may leave out the port; the browser says it, unless it is the usual one.
                is_left_out = not other_port and own_port not in _PORTS.values()
                if name == other and (is_left_out or port == (other_port or _PORTS[scheme])):
                    return scheme
    except BadHost:
        pass
    raise OtherSite("Pages of other sites may not ask this server.")


def _matches(name: str, known: Collection[str]) -> bool:
    """Whether a name is one of those known, of which `*.example.org` stands for all below example.org."""
    return name in known or any(one.startswith("*.") and name.endswith(one[1:]) for one in known)


def _is_ip(name: str, fits: Callable[[Any], bool] = lambda ip: True) -> bool:
    try:
        return fits(ipaddress.ip_address(name))
    except ValueError:
        return False


def _has_proxy_header(request: Any) -> bool:
    names = (name.lower() for name, _ in request.requestHeaders.getAllRawHeaders())
    return any(name in _PROXIES_SAY or name.startswith(b"x-forwarded-") for name in names)


def _is_scrape(request: Any) -> bool:
    """Whether a request reads the metrics. The path is not set yet while the body of a request is received."""
    return request.method in (b"GET", b"HEAD") and (request.path or b"").endswith(b"/metrics")


def _said(request: Any, what: str) -> str:
    """What proxies say of the client's request: one value of each, with commas. what: "host", "proto" or "for"."""
    said = header(request, f"x-forwarded-{what}")
    if said is None:  # RFC 7239
        found = re.findall(rf'(?:^|[;,\s]){what}="?([^";,\s]+)', header(request, "forwarded") or "", re.IGNORECASE)
        return ",".join(found)
    return said


def _client(request: Any, peer: str) -> str:
    """The address of the client: what a proxy on this machine says last, since that is what it has seen itself."""
    said = _said(request, "for").rpartition(",")[2].strip().strip("[]")
    return said if _is_ip(peer, lambda ip: ip.is_loopback) and _is_ip(said) else peer
