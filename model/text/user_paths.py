"""Expands `~` in user-supplied paths, and detects unexpanded template variables in them.

A leading `~` means the home directory, whether the path comes from a setting, a flag or a row. This cannot be left to
the shell, which does not expand it after a quote or `=`.
"""

import re
from pathlib import Path
from typing import Final

from rewinddb.model.errors import BadSetting

VARIABLE: Final = re.compile(r"\{\{.{0,200}?\}\}|<%.{0,200}?%>|\$\{.{0,200}?\}|<[\w -]+>")
"""Matches unexpanded template variables: {{ host }}, <% host %>, ${HOST}, <host>."""
_AT_NAME = re.compile(r"(^|/)\$[A-Za-z_]")


def has_variable(name: str) -> bool:
    """Whether a path contains a variable, such as $HOME/data. RewindDB does not expand variables."""
    return bool(VARIABLE.search(name) or _AT_NAME.search(name))


def expand_home(name: str) -> str:
    """Expands a leading `~` or `~user`. Raises BadSetting if the current account has no home directory.

    `~name` is left unchanged if there is no such user.
    """
    if not name.startswith("~"):
        return name
    try:
        return str(Path(name).expanduser())
    except RuntimeError as error:
        if name.partition("/")[0] != "~":
            return name
        raise BadSetting(f"{name}: this account has no home directory.", "Use an absolute path.") from error
