"""Recognizes TLS input, and reads the errors of TLS, for the driver port and the cluster port."""

TLS_CIPHERS = "EECDH+AESGCM"  # for TLS 1.2; the default of RethinkDB, so every driver has them


def is_tls(data: bytes) -> bool:
    """Whether `data` starts like a TLS record. The first message of a plain driver or link never does."""
    return len(data) >= 2 and 20 <= data[0] <= 23 and data[1] == 3


def tls_reasons(error: BaseException | None) -> list[str]:
    """The reasons that OpenSSL gives in an error of pyOpenSSL."""
    details = error.args[0] if error is not None and error.args else []
    return [reason for *_, reason in details] if isinstance(details, list) else [str(error)]
