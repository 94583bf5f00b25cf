"""Loads and reloads the TLS certificates of listening ports from PEM files, and reports their issues."""

from __future__ import annotations

import logging
import time
from collections.abc import Iterator
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, Final
from weakref import WeakSet

from cryptography.hazmat.primitives.serialization import load_pem_private_key
from cryptography.x509 import load_pem_x509_certificates
from OpenSSL import SSL, crypto
from twisted.internet.ssl import Certificate, CertificateOptions, TLSVersion, trustRootFromCertificates

from rewinddb.model.errors import BadSetting
from rewinddb.model.issue import Issue

log = logging.getLogger("rewinddb.server")

EXPIRES_SOON_S: Final = 14 * 86_400.0


class FileCertificate(CertificateOptions):
    """A port's reloadable certificate, for TLS 1.2 or newer."""

    def __init__(self, certificate_file: str, key_file: str, ca_file: str, is_mutual: bool = False) -> None:
        """Loads the files. Raises BadSetting.

        With `ca_file`, peers must present a certificate signed by that CA. `is_mutual` means that peers verify this
        certificate against the same `ca_file`. `problem` then says why they would reject it; it is also set when a
        reload fails.
        """
        self.files = (certificate_file, key_file, ca_file)
        self._is_mutual = is_mutual
        self.problem = ""
        current_file = certificate_file
        try:
            chain: Any = load_pem_x509_certificates(Path(certificate_file).read_bytes())
            current_file = key_file
            key: Any = load_pem_private_key(Path(key_file).read_bytes(), None)
            trust = None
            if ca_file:
                current_file = ca_file
                authorities = load_pem_x509_certificates(Path(ca_file).read_bytes())  # gives better errors than Twisted
                if is_mutual:
                    self.problem = _verification_error(chain, authorities)
                make_trust: Any = trustRootFromCertificates
                trust = make_trust([Certificate.loadPEM(block) for block in _pem_blocks(Path(ca_file).read_bytes())])
            super().__init__(
                privateKey=key,
                certificate=chain[0],
                extraCertChain=chain[1:],
                trustRoot=trust,
                raiseMinimumTo=TLSVersion.TLSv1_2,
            )
            self.expires_s = min(link.not_valid_after_utc.timestamp() for link in chain)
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

    def reload(self) -> None:
        """Reloads the files for new connections. Raises BadSetting, and then keeps the old certificate."""
        try:
            fresh = FileCertificate(*self.files, self._is_mutual)
            if fresh.problem:
                raise BadSetting(f"tls: {self.files[0]} cannot be used: {fresh.problem}")
        except BadSetting as error:
            self.problem = error.message.removeprefix("tls: ")
            raise
        vars(self).update(vars(fresh))


def _verification_error(chain: list[Any], authorities: list[Any]) -> str:
    """Why `chain` fails verification against `authorities`, or an empty string."""
    store = crypto.X509Store()
    for authority in authorities:
        store.add_cert(crypto.X509.from_cryptography(authority))
    own, *others = map(crypto.X509.from_cryptography, chain)
    try:
        crypto.X509StoreContext(store, own, others).verify_certificate()
    except crypto.X509StoreContextError as error:
        return f"other servers would reject it: {error}"
    return ""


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
    for options in sorted({options.files: options for options in _LOADED}.values(), key=lambda options: options.files):
        name = options.files[0]
        if options.problem:
            text = f"A certificate is unusable: {options.problem}. Replace the file, then send SIGHUP."
            yield Issue("certificate_unusable", name, True, text, {"file": name, "error": options.problem})
        left_s = options.expires_s - now_s
        if left_s < EXPIRES_SOON_S:
            day = f"{datetime.fromtimestamp(options.expires_s, UTC):%Y-%m-%d %H:%M} UTC"
            verb = "expires" if left_s > 0 else "has expired"
            text = f"The certificate {name} {verb} ({day}). Replace the file, then send SIGHUP."
            yield Issue("certificate_expires", name, left_s <= 0, text, {"file": name, "expires": day})


def _pem_blocks(pem: bytes) -> list[bytes]:
    """Splits a PEM file into its certificates."""
    end = b"-----END CERTIFICATE-----"
    return [block + end + b"\n" for block in pem.split(end) if b"-----BEGIN CERTIFICATE-----" in block]
