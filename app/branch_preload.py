"""Preloads the server's modules in the fork server from which all branch processes are forked.

A fork is ready after a tenth of the CPU time of a new process, and takes a third of its memory. Nothing here may start
a thread or open a file, since a fork inherits neither its parent's threads nor its locks.
"""

from __future__ import annotations

import gc
import signal

import uvloop  # noqa: F401
from twisted.internet import asyncioreactor  # noqa: F401

import rewinddb.app.assembly
import rewinddb.app.branch_server
import rewinddb.app.lifecycle  # noqa: F401

gc.collect()
gc.freeze()  # otherwise the collector would touch every object and defeat copy-on-write
for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
    signal.signal(number, signal.SIG_IGN)  # it exits with the server, whose branches must stop cleanly
