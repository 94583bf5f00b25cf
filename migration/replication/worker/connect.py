"""Finds a reachable server of a cluster from its URL, password file and CA file."""

from pathlib import Path

from rewinddb.dump.driver_client import ConnectionParams, ServerUnreachable
from rewinddb.migration.replication.worker.address import DEFAULT_PORT, parse_address
from rewinddb.model.errors import BadSetting, ToolFailed
from rewinddb.model.text.text_files import read_text
from rewinddb.model.text.user_paths import expand_home


def find_reachable_server(
    url: str, password_file: str, tls_ca_file: str, ca_option: str = "--source-tls-ca or `tls_ca_file`"
) -> ConnectionParams:
    """Returns the first server that accepts a login. An empty file name means none. Raises ToolFailed."""
    address = parse_address(url)
    password_file, tls_ca_file = expand_home(password_file), expand_home(tls_ca_file)
    password = None
    if password_file:
        try:
            password = "".join(read_text(password_file).splitlines()[:1])
        except OSError as error:
            raise ToolFailed(f"The password file {password_file} cannot be read: {error.strerror}.") from error
        except BadSetting as error:
            raise ToolFailed(f"The password file {error.message}", error.hint) from error
    if tls_ca_file:
        try:
            Path(tls_ca_file).read_bytes()
        except OSError as error:
            raise ToolFailed(f"The source's CA file cannot be read: {error}") from error
    refused: list[ServerUnreachable] = []
    for host, port in address.servers:
        target = ConnectionParams(host, port, address.user, password, tls_ca_file or None)
        try:
            target.connect().close(noreply_wait=False)
        except ServerUnreachable as error:
            refused.append(error)
        except ToolFailed as error:  # its hint names the flags of other commands
            file = f"password file {password_file}" if password_file else "password file"
            raise ToolFailed(error.message, f"Check the user in the address, and the {file}.") from error
        else:
            return target
    reasons = " ".join(error.message for error in refused)
    raise ToolFailed(reasons, _hint(reasons, ca_option, has_tls=target.tls_cert is not None))


def _hint(reasons: str, ca_option: str, has_tls: bool) -> str:
    if has_tls and "WRONG_VERSION_NUMBER" in reasons:
        return "That server does not use TLS on that port: omit its CA file."
    if "like a driver port" in reasons:
        return f"The driver port is {DEFAULT_PORT}, unless it is configured otherwise."
    if not has_tls and "Connection is closed" in reasons:
        return f"This may not be the driver port. If that server uses TLS, give its CA file with {ca_option}."
    return ""
