"""A restore with `where` waits after each of its batches, so that a test can interrupt it."""


def wait_after_batches(module):
    plain = module.RowRewrite._write_batch

    def write_batch(self, *arguments, **options):
        changes = plain(self, *arguments, **options)
        if not self._job.row.dry_run:
            module.pause(self._fibers, 0.5)
        return changes

    module.RowRewrite._write_batch = write_batch


CONSTANTS = {}
CHANGES = {"rewinddb.history.restore.row_rewrite": wait_after_batches}
