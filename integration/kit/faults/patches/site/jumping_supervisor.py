"""On SIGUSR1, an hour passes for each reader that is stopped."""

import signal

import psutil


def add_jump(module):
    tick = module.ReaderHandle.tick

    def tick_after_jump(reader):
        is_stopped = reader.is_ready and psutil.Process(reader.pid).status() == psutil.STATUS_STOPPED
        return tick(reader) + 3600 * is_stopped

    signal.signal(signal.SIGUSR1, lambda *_: setattr(module.ReaderHandle, "tick", tick_after_jump))


CONSTANTS = {}
CHANGES = {"rewinddb.server.readers.reader_handle": add_jump}
