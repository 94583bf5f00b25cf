"""Completes the backup commands that a message suggests, so that they reach the same server or vault when pasted."""

import os
import re
import shlex
from collections.abc import Iterator
from typing import Final

import click
from click.core import ParameterSource

from rewinddb.cli.certificate_scope import TLS_CERT_VARIABLE
from rewinddb.cli.click_classes import SERVER, VAULT, SectionOption
from rewinddb.cli.options import PASSWORD_FILE_VARIABLE

_ON_VAULT: Final = ("backups", "verify", "drill", "consolidate", "expire", "hold")  # these accept --vault URL
_ON_SERVER: Final = (
    r"backup|query(?= ')|vault (?:list|resume)|replicate(?= rethinkdb://)|writes(?= [^`]*--since \d)"
    r"|restore(?= --to index:\d+ (?:--table|-i))"
    r"|undrop(?= (?:--drop \d+ )?[^-`])|undo(?= \d)"
)
_SUGGESTED: Final = re.compile(rf"`rewinddb ({'|'.join(_ON_VAULT)}|{_ON_SERVER})( [^`]*)?`")
_RESCUE_DESTINATION: Final = re.compile(r"(?<= --into )'?rethinkdb://admin@[^`\s]+(?=`)")


def complete_commands(message: str) -> str:
    """Adds the options with which the current command was given its server and vault."""
    context = click.get_current_context(silent=True)
    if context is None:
        return message
    server, vault = list(_given_options(context, SERVER)), list(_given_options(context, VAULT))

    def complete(found: re.Match[str]) -> str:
        names_vault = "--vault " in found[0]
        if names_vault and not re.match("`rewinddb (hold|backup) --vault ", found[0]):  # which have a name, not a URL
            return found[0]
        options = [*server, *vault] if found[1] in _ON_VAULT and not names_vault else server
        return f"{found[0][:-1]} {shlex.join(options)}`" if options else found[0]

    if "driver_port" in context.params and "connect" in context.params:
        message = _RESCUE_DESTINATION.sub(lambda _: shlex.join(_as_destination(context)), message)
    return _SUGGESTED.sub(complete, message)


def login_hint(message: str) -> str:
    """Explains a refused login of `writes --user anna`, which was probably meant as `--by anna`. Otherwise ""."""
    context = click.get_current_context(silent=True)
    if (
        context is None
        or context.params.get("by", "") is not None
        or not re.search("Wrong password|Unknown user", message)
    ):
        return ""
    if context.get_parameter_source("user") != ParameterSource.COMMANDLINE:
        return ""
    return f"\n--user logs in as that user. To select their writes, use `--by {shlex.quote(context.params['user'])}`."


def _as_destination(context: click.Context) -> Iterator[str]:
    """Yields the current command's server and login as the value of --into and its options."""
    given = context.params
    address = given["connect"] or given["host_name"]
    yield f"rethinkdb://admin@{address}" + ("" if ":" in address else f":{given['driver_port']}")
    if file := given["password_file"] or os.environ.get(PASSWORD_FILE_VARIABLE):
        yield from ("--into-password-file", str(file))
    if file := given["tls_cert"] or os.environ.get(TLS_CERT_VARIABLE):
        yield from ("--into-tls-ca", str(file))


def _given_options(context: click.Context, section: str) -> Iterator[str]:
    for option in context.command.params:
        name = str(option.name)
        is_given = context.get_parameter_source(name) == ParameterSource.COMMANDLINE
        if is_given and isinstance(option, SectionOption) and option.section == section:
            yield "--driver-port" if name == "server_port" else option.opts[-1]  # `at` has another name for it
            if not option.is_flag:
                yield str(context.params[name])
