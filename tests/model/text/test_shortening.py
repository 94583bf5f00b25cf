"""Shortened texts fit their width, and still differ."""

from itertools import combinations_with_replacement, product

import pytest

from rewinddb.model.text.shortening import shorten_compared


@pytest.mark.parametrize("width", [30, 60])
def test_each_text_shows_where_it_first_differs(width):
    places = combinations_with_replacement([0, 9, 17, 18, 21, 28, 31, 45, 70, 5000], 2)
    for (first, second), *tails in product(places, *[(0, 4, 100)] * 3):
        heads = "x" * first + "A", "x" * second + "B", "x" * second + "C"
        texts = [head + "x" * tail for head, tail in zip(heads, tails, strict=True)]
        for letter, text, short in zip("ABC", texts, shorten_compared(texts, width), strict=True):
            assert letter in short and len(short) <= width, (first, second, tails)
            assert short == text or len(text) > width


def test_equal_texts_keep_their_beginning():
    assert shorten_compared(["ab" * 50] * 2, 9) == ["ababab..."] * 2
