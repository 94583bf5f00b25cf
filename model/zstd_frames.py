"""Decompresses a Zstandard frame from a vault, a log or a peer, within a limit on its size."""

from compression import zstd


def decompress_frame(frame: bytes, max_bytes: int) -> bytes:
    """Returns the content of a frame that declares its size. Raises ZstdError.

    `zstd.decompress` would go on to any further frames, whose size nobody has checked.
    """
    size = zstd.get_frame_info(frame).decompressed_size
    if size is None:
        raise zstd.ZstdError("the frame does not declare its uncompressed size")
    if size > max_bytes:
        raise zstd.ZstdError(f"the frame would decompress to {size} bytes; the limit is {max_bytes}")
    decompressor = zstd.ZstdDecompressor()
    content = decompressor.decompress(frame, max_length=size + 1)
    if not decompressor.eof:
        raise zstd.ZstdError("the frame is truncated, or longer than it declares")
    return content
