"""Random UUID generation."""

import os
import uuid

from rewinddb.server.data.world import RandomUuids


def test_uuids_are_valid_and_unique():
    uuids = RandomUuids()
    many = [uuids.new() for _ in range(2000)]
    assert len(set(many)) == 2000
    for text in many:
        parsed = uuid.UUID(text)
        assert str(parsed) == text
        assert (parsed.version, parsed.variant) == (4, uuid.RFC_4122)


def test_all_other_bits_are_random():
    uuids = RandomUuids()
    numbers = [int(uuid.UUID(uuids.new())) for _ in range(500)]
    always, never = numbers[0], ~numbers[0]
    for number in numbers:
        always &= number
        never &= ~number
    fixed = (always | never) & ((1 << 128) - 1)
    assert fixed == (0xF << 76) | (0b11 << 62)


def test_generators_and_batches_are_independent(monkeypatch):
    fetched = []
    real = os.urandom
    monkeypatch.setattr(os, "urandom", lambda size: fetched.append(size) or real(size))
    one, other = RandomUuids(), RandomUuids()
    texts = [source.new() for _ in range(130) for source in (one, other)]
    assert len(set(texts)) == 260
    assert len(fetched) == 4
