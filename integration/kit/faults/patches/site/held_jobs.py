"""A job waits in its middle while the file that HELD_JOBS names exists, so that a test can interrupt it there.

The job then creates that name with the suffix `.reached`. An erasure waits before its entry if the file says `early`.
"""

import os
from pathlib import Path

POLL_S = 0.02


def _hold():
    return Path(os.environ["HELD_JOBS"])


def _is_held():
    if is_held := _hold().exists():
        _hold().with_suffix(".reached").touch()
    return is_held


def _wait(module, fibers):
    while _is_held():
        module.pause(fibers, POLL_S)


def hold_restores(module):
    rewrite = module.RowRewrite
    take_all, write_batch = rewrite._take_all, rewrite._write_batch

    def never_at_once(self):
        if _hold().exists():
            raise module._TooLarge
        take_all(self)

    def write_and_wait(self, *arguments, **options):
        changes = write_batch(self, *arguments, **options)
        if changes.rows:
            _wait(module, self._fibers)
        return changes

    rewrite._take_all, rewrite._write_batch = never_at_once, write_and_wait


def hold_copies(module):
    publish = module.TableRestore.publish

    def wait_and_publish(self, *arguments):
        _wait(module, self.fibers)
        return publish(self, *arguments)

    module.TableRestore.publish = wait_and_publish


def hold_undos(module):
    undo_rows = module.RowUndo._undo_rows

    def undo_and_wait(self, *arguments):
        end = undo_rows(self, *arguments)
        _wait(module, self.fibers)
        return end

    module.RowUndo._undo_rows = undo_and_wait


def hold_erasures(module):
    commit = module.ErasureRunner._commit

    async def wait_and_commit(self, *arguments):
        while _hold().exists() and _hold().read_text() == "early" and _is_held():
            await self._backups.context.sleeper.sleep(POLL_S)
        log_index = await commit(self, *arguments)
        while _is_held():
            await self._backups.context.sleeper.sleep(POLL_S)
        return log_index

    module.ErasureRunner._commit = wait_and_commit


CONSTANTS = {}
CHANGES = {
    "rewinddb.history.restore.row_rewrite": hold_restores,
    "rewinddb.history.restore.writing": hold_copies,
    "rewinddb.history.undo.writing": hold_undos,
    "rewinddb.history.erasure.runner": hold_erasures,
}
