"""A frame is read whole and within its limit, or not at all."""

from compression import zstd

import pytest

from rewinddb.model.zstd_frames import decompress_frame


@pytest.mark.parametrize("size", [0, 1, 1 << 17, 300_000])
def test_frame_of_the_largest_size_is_read_and_no_part_of_it_is(size):
    content = bytes(number % 251 for number in range(size))
    frame = zstd.compress(content)
    assert decompress_frame(frame, size) == content
    for length in range(len(frame)):
        with pytest.raises(zstd.ZstdError):
            decompress_frame(frame[:length], size)


def test_later_frame_does_not_get_past_the_limit():
    assert decompress_frame(zstd.compress(b"a") + zstd.compress(bytes(1 << 20)), 10) == b"a"


def test_frame_that_understates_its_size_is_refused():
    frame = bytearray(zstd.compress(bytes(range(200))))
    frame[5] = 10  # its content size, after the magic number and the flags
    with pytest.raises(zstd.ZstdError):
        decompress_frame(bytes(frame), 100)
