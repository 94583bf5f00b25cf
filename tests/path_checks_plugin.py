"""A mypy plugin that refuses the methods of `Path` that hide errors.

They are those that `pyproject.toml` bans. Ruff reports `Path.exists`, but cannot know the type of `path` in
`path.exists()`.
"""

import tomllib
from pathlib import Path

from mypy.plugin import Plugin


class PathChecks(Plugin):
    def __init__(self, options):
        super().__init__(options)
        project = tomllib.loads(Path(options.config_file).read_text("utf-8"))
        banned = project["tool"]["ruff"]["lint"]["flake8-tidy-imports"]["banned-api"]
        self._advice = {name: ban["msg"] for name, ban in banned.items() if name.startswith("pathlib.Path.")}

    def get_method_hook(self, fullname):
        if fullname not in self._advice:
            return None

        def refuse(call):
            call.api.fail(f"{fullname} hides errors. {self._advice[fullname]}", call.context)
            return call.default_return_type

        return refuse


def plugin(_mypy_version):
    return PathChecks
