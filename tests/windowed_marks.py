"""Origin marks as releases up to 0.3.0 wrote them: a number is defined once in each window of the log."""

from rewinddb.model.log import origin


class WindowedMarks:
    def __init__(self):
        self.begin_window()

    def begin_window(self):
        self._marks = origin.OriginMarks()
        self._left_bytes = origin.WINDOW_BYTES

    def count_entry(self, size):
        self._left_bytes -= size + origin.ENTRY_BYTES
        if self._left_bytes < 0:
            self.begin_window()

    def mark(self, query, new):
        mark = self._marks.mark(query, new)
        return (*(-item if isinstance(item, int) else (-item[0], *item[1:]) for item in mark[:2]), *mark[2:])
