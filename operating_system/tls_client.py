"""The settings of outgoing TLS connections that use Python's `ssl` module."""

import ssl


def client_context(ca_file: str | None) -> ssl.SSLContext:
    """Verifies a server's certificate and name against a file, or else the system's authorities. Raises OSError.

    Python's default also requires extensions, such as a key identifier, that many private certificates lack. The
    drivers and the links between members accept those, so a certificate would work for some connections only.
    """
    context = ssl.create_default_context(cafile=ca_file or None)  # noqa: TID251
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    return context
