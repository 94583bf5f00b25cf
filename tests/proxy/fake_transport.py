"""A transport for driver connections without a socket."""


class FakeTransport:
    """A fake transport that records writes. The test sets its buffer size."""

    def __init__(self):
        self.written = b""
        self.writes = 0
        self.buffer_bytes = 0
        self.is_reading = True
        self.is_closed = False
        self.is_aborted = False

    def write(self, data):
        assert not self.is_closed
        self.written += data
        self.writes += 1

    def close(self):
        self.is_closed = True

    def abort(self):
        self.is_aborted = True

    def pause_reading(self):
        assert self.is_reading
        self.is_reading = False

    def resume_reading(self):
        assert not self.is_reading
        self.is_reading = True

    def get_write_buffer_size(self):
        return self.buffer_bytes
