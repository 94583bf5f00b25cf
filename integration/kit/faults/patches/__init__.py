"""Changes to a server and all of its child processes, for states that would take days or gigabytes to reach.

Each module of `site/` is one patch. They import nothing from this tree, so they also apply to another build.
"""

import os
from pathlib import Path


def patched(command, *names):
    """The command with these patches."""
    if names and command[0] == "env" and command[2].startswith("SERVER_PATCHES="):  # it has others already
        return patched(command[3:], *command[2].partition("=")[2].split(), *names)
    path = os.pathsep.join(filter(None, [str(Path(__file__).parent / "site"), os.environ.get("PYTHONPATH")]))
    return ["env", f"PYTHONPATH={path}", f"SERVER_PATCHES={' '.join(names)}", *command] if names else command
