"""The entry point of branch processes. The fork server imports it once, and each fork calls its `serve`.

A fork is ready after a tenth of the CPU time of a new process, and takes a third of its memory. Nothing here may start
a thread or open a file, since a fork inherits neither its parent's threads nor its locks.
"""

import signal

from rewinddb.operating_system.fast_imports import gc_paused_for_imports

with gc_paused_for_imports():  # it also freezes them, or else a collection would touch each and defeat copy-on-write
    import uvloop  # noqa: F401
    from twisted.internet import asyncioreactor  # noqa: F401

    import rewinddb.app.assembly
    import rewinddb.app.lifecycle  # noqa: F401
    from rewinddb.app.branch_server import serve

__all__ = ["serve"]

for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
    signal.signal(number, signal.SIG_IGN)  # it exits with the server, whose branches must stop cleanly
