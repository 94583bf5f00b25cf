"""Determines the origin of an HTTP request: its host name, the page that sent it, and any proxy in between. No I/O.

Even a server that listens only on loopback can be reached from outside: by a cross-site page in a local browser,
possibly through DNS rebinding to 127.0.0.1, and by a reverse proxy.

Invariant: while `admin` has no password, only requests that certainly come from this machine or use one of its own
names are trusted. A missing header never grants trust.
"""

import ipaddress
import re
from collections.abc import Callable, Collection
from typing import Any, Final

from msgspec import Struct

_HOST: Final = re.compile(r"(?:\[([0-9a-f:.]+)\]|([^\s:/?#@\[\]\\,]+))(?::([0-9]{0,5}))?", re.IGNORECASE)
_ORIGIN: Final = re.compile(r"(https?)://([^/]*)", re.IGNORECASE)
_DEFAULT_PORTS: Final = {"http": "80", "https": "443"}
_PROXY_HEADERS: Final = frozenset(
    {
        b"forwarded", b"via", b"x-real-ip", b"x-client-ip", b"x-cluster-client-ip", b"client-ip", b"true-client-ip",
        b"cf-connecting-ip", b"fastly-client-ip", b"x-original-forwarded-for", b"x-original-host", b"x-forwarded",
        b"x-envoy-external-address", b"x-proxyuser-ip",
    }
)  # fmt: skip


class BadHost(ValueError):
    """The Host header is missing or invalid."""


class CrossSiteRequest(ValueError):
    """The request is cross-site."""


class RequestOrigin(Struct, frozen=True):
    """The origin of a request.

    Attributes:
        has_own_name: It was certainly addressed to this server.
        is_proxied: It shows signs of having been forwarded by a proxy.
        is_direct: It was addressed directly to this port.
        is_secure: The browser uses TLS, to this server or to a proxy.
        address: The client's address, as far as it is known.
    """

    has_own_name: bool
    is_proxied: bool
    is_direct: bool
    is_secure: bool
    address: str


def header(request: Any, name: str) -> str | None:
    """Returns the last header of that name, decoded as Latin-1 so that decoding cannot fail."""
    found = request.requestHeaders.getRawHeaders(name.encode())
    return found[-1].decode("latin-1") if found else None


def request_origin(request: Any, own_names: Collection[str], configured_names: Collection[str]) -> RequestOrigin:
    """Classifies a request. Raises BadHost or CrossSiteRequest.

    Args:
        own_names: This machine's host names, in lower case.
        configured_names: The names in the `http.hosts` setting, which may be those of a proxy.
    """
    is_http_1_0 = request.clientproto == b"HTTP/1.0"
    # The header is optional in HTTP/1.0. Browsers and proxies always send it.
    hosts = request.requestHeaders.getRawHeaders(b"host") or [b"localhost" if is_http_1_0 else b""]
    if len(hosts) > 1:
        raise BadHost("The request has more than one Host header.")
    name, port = split_host(hosts[0].decode("latin-1"))
    own = request.getHost()
    own_port, peer = str(getattr(own, "port", "")), str(getattr(request.getClientAddress(), "host", ""))
    forwarded = _forwarded_value(request, "host")
    origin = header(request, "origin")
    scheme = ""
    if origin is not None:
        scheme = _check_origin(origin, (name, port), forwarded, own_port, configured_names)
    is_local = is_loopback(name)
    by_tls = bool(request.isSecure())
    # A page over HTTPS that reaches a plain port came through a proxy that has a certificate for that name.
    has_own_name = by_tls or scheme == "https" or _is_ip(name) or _matches(name, {*own_names, *configured_names})
    is_this_server = is_local or ((name in own_names or _is_ip(name)) and port == own_port)
    # By default nginx forwards with HTTP/1.0 and adds no header. Simple scrapers look the same, and only read metrics.
    is_proxied = _has_proxy_header(request) or (is_http_1_0 and not _is_scrape(request))
    forwarded_scheme = _forwarded_value(request, "proto").partition(",")[0].strip().lower()
    is_secure = by_tls or "https" in (scheme, forwarded_scheme)
    address = _client_address(request, peer)
    return RequestOrigin(has_own_name, is_proxied, is_this_server and not is_proxied, is_secure, address)


def split_host(host: str) -> tuple[str, str]:
    """Splits a Host header into (lower-case name, port or ""). Raises BadHost."""
    found = _HOST.fullmatch(host.strip())
    if found is None:
        raise BadHost("The Host header is missing." if not host else "The Host header is invalid.")
    return (found[1] or found[2].removesuffix(".")).lower(), found[3] or ""


def _check_origin(
    origin: str, host: tuple[str, str], forwarded: str, own_port: str, configured_names: Collection[str]
) -> str:
    """Returns the scheme of the Origin header. Raises CrossSiteRequest unless the origin is this server."""
    found = _ORIGIN.fullmatch(origin.strip())
    try:
        if found is not None:
            scheme = found[1].lower()
            name, port = split_host(found[2])
            port = port or _DEFAULT_PORTS[scheme]
            if _matches(name, configured_names):
                return scheme
            for other, other_port in (host, *map(split_host, forwarded.split(",") if forwarded else ())):
                # A proxy may omit the port; the browser includes it unless it is the default.
                is_port_omitted = not other_port and own_port not in _DEFAULT_PORTS.values()
                if name == other and (is_port_omitted or port == (other_port or _DEFAULT_PORTS[scheme])):
                    return scheme
    except BadHost:
        pass
    raise CrossSiteRequest("Cross-site requests are not allowed.")


def _matches(name: str, known: Collection[str]) -> bool:
    """Whether a name is among the known ones, where `*.example.org` matches all subdomains."""
    return name in known or any(pattern.startswith("*.") and name.endswith(pattern[1:]) for pattern in known)


def is_loopback(host: str) -> bool:
    """Whether a host is `localhost` or a loopback address. A name such as `127.example.com` is neither."""
    return host == "localhost" or _is_ip(host, lambda ip: ip.is_loopback)


def _is_ip(name: str, predicate: Callable[[Any], bool] = lambda ip: True) -> bool:
    try:
        return predicate(ipaddress.ip_address(name))
    except ValueError:
        return False


def _has_proxy_header(request: Any) -> bool:
    names = (name.lower() for name, _ in request.requestHeaders.getAllRawHeaders())
    return any(name in _PROXY_HEADERS or name.startswith(b"x-forwarded-") for name in names)


def _is_scrape(request: Any) -> bool:
    """Whether a request reads the metrics. The path is not set yet while the body of a request is received."""
    return request.method in (b"GET", b"HEAD") and (request.path or b"").endswith(b"/metrics")


def _forwarded_value(request: Any, what: str) -> str:
    """Returns a comma-separated X-Forwarded-* or Forwarded value. `what` is "host", "proto" or "for"."""
    value = header(request, f"x-forwarded-{what}")
    if value is None:  # RFC 7239
        found = re.findall(rf'(?:^|[;,\s]){what}="?([^";,\s]+)', header(request, "forwarded") or "", re.IGNORECASE)
        return ",".join(found)
    return value


def _client_address(request: Any, peer: str) -> str:
    """Returns the client's address. Behind a local proxy this is the last forwarded one, which the proxy saw itself."""
    value = _forwarded_value(request, "for").rpartition(",")[2].strip().strip("[]")
    return value if _is_ip(peer, lambda ip: ip.is_loopback) and _is_ip(value) else peer
