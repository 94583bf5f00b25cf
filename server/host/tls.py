"""Loads and reloads the TLS certificates of listening ports from PEM files, and reports their issues."""

import logging
import math
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, Final
from weakref import WeakSet

from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives.serialization import load_pem_private_key
from cryptography.x509 import load_pem_x509_certificates
from OpenSSL import SSL
from twisted.internet.ssl import (
    AcceptableCiphers,
    Certificate,
    CertificateOptions,
    TLSVersion,
    trustRootFromCertificates,
)

from rewinddb.model.errors import BadSetting
from rewinddb.model.issue import Issue
from rewinddb.model.tls_signs import TLS_CIPHERS, tls_reasons

log = logging.getLogger("rewinddb.server")

EXPIRES_SOON_S: Final = 14 * 86_400.0
_MAX_ROUND_TRIPS: Final = 3  # of a handshake
_VERIFICATION_ERRORS: Final = {
    SSL.X509VerificationCodes.ERR_INVALID_PURPOSE: "it needs both extended key usages, serverAuth and clientAuth",
    SSL.X509VerificationCodes.ERR_CERT_HAS_EXPIRED: "it or its CA has expired",
    SSL.X509VerificationCodes.ERR_CERT_NOT_YET_VALID: "it or its CA is not yet valid",
}


class FileCertificate(CertificateOptions):
    """A port's reloadable certificate, for TLS 1.2 or newer."""

    def __init__(self, certificate_file: str, key_file: str, ca_file: str, is_mutual: bool = False) -> None:
        """Loads the files. Raises BadSetting.

        With `ca_file`, peers must present a certificate signed by that CA. `is_mutual` means that peers verify this
        certificate against the same `ca_file`. `problem` says why a handshake fails; it is also set when a
        reload fails.
        """
        self.files = (certificate_file, key_file, ca_file)
        self._is_mutual = is_mutual
        self.problem = ""
        self.listeners: list[Callable[[], None]] = []  # called after each successful reload
        current_file = certificate_file
        try:
            chain: Any = load_pem_x509_certificates(Path(certificate_file).read_bytes())
            current_file = key_file
            key: Any = load_pem_private_key(Path(key_file).read_bytes(), None)
            trust, authorities = None, []
            if ca_file:
                current_file = ca_file
                authorities = load_pem_x509_certificates(Path(ca_file).read_bytes())  # gives better errors than Twisted
                make_trust: Any = trustRootFromCertificates
                trust = make_trust([Certificate.loadPEM(block) for block in _pem_blocks(Path(ca_file).read_bytes())])
            super().__init__(
                privateKey=key,
                certificate=chain[0],
                extraCertChain=chain[1:],
                trustRoot=trust,
                raiseMinimumTo=TLSVersion.TLSv1_2,
                acceptableCiphers=AcceptableCiphers.fromOpenSSLCipherString(TLS_CIPHERS),  # type: ignore[no-untyped-call]
            )
            self.expires_s = min(link.not_valid_after_utc.timestamp() for link in chain)
            self._has_expired = chain[0].not_valid_after_utc.timestamp() < time.time()
            self.ca_expires_s = _issuer_expiry_s(chain, authorities)
            current_file = f"{certificate_file} with {key_file}"
            # Building the context fails now, not when the first peer connects. No port negotiates a protocol, and
            # Twisted's own callback would abort the handshake of a client that offers one, as browsers do.
            self.getContext().set_alpn_select_callback(lambda _connection, _offered: SSL.NO_OVERLAPPING_PROTOCOLS)
        except (OSError, ValueError, TypeError) as error:
            raise BadSetting(f"tls: {current_file} cannot be used: {error}") from error
        except SSL.Error as error:
            # OpenSSL's error queue may begin with leftovers of an earlier failure on this thread.
            reason = error.args[0][-1][-1] if error.args and error.args[0] else repr(error)
            raise BadSetting(f"tls: {current_file} cannot be used: {reason}") from error
        context = self.getContext()
        if rejection := _handshake_error(context, is_mutual=is_mutual):
            self.problem = f"{'other servers' if is_mutual else 'clients'} would reject it: {rejection}"

    def check(self) -> None:
        """Raises BadSetting if peers would reject the certificate that was just loaded."""
        if self.problem or self._has_expired:
            raise BadSetting(f"tls: {self.files[0]} cannot be used: {self.problem or 'it has expired'}")

    def reload(self) -> None:
        """Reloads the files for new connections. Raises BadSetting, and then keeps the old certificate."""
        try:
            fresh = FileCertificate(*self.files, self._is_mutual)
            fresh.check()
        except BadSetting as error:
            self.problem = error.message.removeprefix("tls: ")
            raise
        vars(self).update(vars(fresh), listeners=self.listeners)
        for listener in self.listeners:
            listener()


def _handshake_error(context: SSL.Context, *, is_mutual: bool) -> str:
    """Connects to `context` in memory, and returns why that fails, or an empty string.

    With `is_mutual`, the client is a member with the same files. Otherwise its trust and certificate are unknown, so
    only the purpose of the server's certificate is verified.
    """
    server, client = SSL.Connection(context), SSL.Connection(context if is_mutual else SSL.Context(SSL.TLS_METHOD))
    server.set_accept_state()
    client.set_connect_state()
    reasons: list[str] = []

    def on_verified(_connection: object, _certificate: object, code: int, depth: int, is_valid: int) -> bool:
        if not is_mutual:
            if not is_valid and depth == 0 and code == SSL.X509VerificationCodes.ERR_INVALID_PURPOSE:
                reasons.append("its key usages do not allow serverAuth")
            return not reasons
        if not is_valid:
            reasons.append(_VERIFICATION_ERRORS.get(code, f"`ca_file` does not verify it (X.509 error {code})"))
        return bool(is_valid)

    client.set_verify(context.get_verify_mode() if is_mutual else SSL.VERIFY_PEER, on_verified)
    server.set_verify(context.get_verify_mode() if is_mutual else SSL.VERIFY_NONE, on_verified)
    try:
        for sender, receiver in [(client, server), (server, client)] * _MAX_ROUND_TRIPS:
            with suppress(SSL.WantReadError):
                sender.do_handshake()
            with suppress(SSL.WantReadError):
                receiver.bio_write(sender.bio_read(1 << 20))
    except SSL.Error as error:
        return ", ".join(reasons or tls_reasons(error)) or repr(error)
    return ""


def _issuer_expiry_s(chain: list[Any], authorities: list[Any]) -> float:
    """When the authorities that issued `chain` expire. A bundle may also have unrelated ones, and renewed ones."""
    issuers = [one for one in authorities if one not in chain and any(_has_issued(one, link) for link in chain)]
    if not issuers or any(link in authorities and _has_issued(link, link) for link in chain):
        return math.inf
    newest = max(issuers, key=lambda one: one.not_valid_after_utc)
    others = [one for one in authorities if one not in issuers]
    return min(float(newest.not_valid_after_utc.timestamp()), _issuer_expiry_s([newest], others))


def _has_issued(authority: Any, certificate: Any) -> bool:
    try:
        certificate.verify_directly_issued_by(authority)
    except ValueError, TypeError, InvalidSignature, UnsupportedAlgorithm:
        return False
    return True


_LOADED: Final[WeakSet[FileCertificate]] = WeakSet()


def load_certificate(
    certificate_file: str, key_file: str, ca_file: str, is_mutual: bool = False
) -> FileCertificate | None:
    """Loads a port's certificate, or returns None if none is configured. See `FileCertificate`.

    Raises BadSetting.
    """
    if not certificate_file or not key_file:
        if certificate_file or key_file or ca_file:
            missing = "key_file" if certificate_file else "certificate_file"
            raise BadSetting(
                f"tls.{missing}: found nothing beside {certificate_file or key_file or ca_file}; allowed: a file"
            )
        return None
    options = FileCertificate(certificate_file, key_file, ca_file, is_mutual)
    if options.problem:
        log.error("certificate %s is unusable: %s", certificate_file, options.problem)
    _LOADED.add(options)
    return options


def reload_certificates() -> None:
    """Reloads the certificates of all ports. On failure, logs the error and keeps the old certificate."""
    for options in list(_LOADED):
        try:
            options.reload()
        except BadSetting as error:
            log.error("cannot reload certificate; keeping the old one: %s", error)
        else:
            log.info("reloaded certificate %s", options.files[0])


def certificate_issues(now_s: float | None = None) -> Iterator[Issue]:
    """Yields issues for unusable or expiring certificates. `now_s` is a Unix timestamp."""
    now_s = time.time() if now_s is None else now_s
    for name, problem in sorted({options.files[0]: options.problem for options in _LOADED if options.problem}.items()):
        text = f"A certificate is unusable: {problem}. Replace the file, then send SIGHUP."
        yield Issue.critical("certificate_unusable", name, text, {"file": name, "error": problem})
    expiries: dict[str, float] = {}  # ports that share a file may have loaded different versions of it
    for options in _LOADED:
        for name, expires_s in ((options.files[0], options.expires_s), (options.files[2], options.ca_expires_s)):
            expiries[name] = min(expires_s, expiries.get(name, math.inf))
    for name, expires_s in sorted(expiries.items()):
        left_s = expires_s - now_s
        if left_s < EXPIRES_SOON_S:
            day = f"{datetime.fromtimestamp(expires_s, UTC):%Y-%m-%d %H:%M} UTC"
            verb = "expires" if left_s > 0 else "has expired"
            text = f"The certificate {name} {verb} ({day}). Replace the file, then send SIGHUP."
            yield Issue("certificate_expires", name, left_s <= 0, text, {"file": name, "expires": day})


def _pem_blocks(pem: bytes) -> list[bytes]:
    """Splits a PEM file into its certificates."""
    end = b"-----END CERTIFICATE-----"
    return [block + end + b"\n" for block in pem.split(end) if b"-----BEGIN CERTIFICATE-----" in block]
