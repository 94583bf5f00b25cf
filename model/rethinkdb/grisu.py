"""Converts a double to decimal digits exactly as RethinkDB does, with rapidjson's variant of Grisu2.

The digits round-trip and match RethinkDB's exactly. They are not always the shortest or nearest: a quarter of the
numbers that need 17 digits end differently from `repr` (5/3 is 1.6666666666666668), and one short number in a thousand
gets 17 digits.

Source: F. Loitsch, "Printing Floating-Point Numbers Quickly and Accurately with Integers", 2010.
"""

import math
from functools import cache
from typing import Final

_HIDDEN_BIT: Final = 1 << 52  # the leading one of a normal double, which is not stored
_BITS: Final = 64  # working precision of a significand
_FIRST_POWER: Final = -348  # the cached powers of ten start here and are eight apart
_LOG10_OF_2: Final = 0.30102999566398114
_MIN_EXPONENT: Final = -1074
_SIGNIFICANDS: Final = float(1 << 53)
_UNIQUE_DIGITS: Final = 15  # at most one decimal with this many digits maps to a given double
_MAX_PLACES: Final = 23  # decimal places up to which the fast check pays off
_ROUNDED_PLACES: Final = 10  # rounding covers this many decimal places, where rapidjson's table ends


def digits_of(value: float) -> tuple[str, int]:
    """The digits of a positive, finite double and the power of ten of the last one.

    Returns, as for 12.5, `("125", -1)`.
    """
    digits, place = _shortest(value)
    if len(digits) <= _UNIQUE_DIGITS and _is_well_within(int(digits), place, value):
        return digits, place
    fraction, exponent = math.frexp(value)
    exponent -= 53
    significand = int(fraction * _SIGNIFICANDS)
    if exponent < _MIN_EXPONENT:  # a subnormal number has fewer bits
        significand >>= _MIN_EXPONENT - exponent
        exponent = _MIN_EXPONENT
    # The midpoints to the neighbouring doubles, and the number itself, scaled like the upper midpoint.
    upper = (significand << 1) + 1
    shift = _BITS - upper.bit_length()
    factor, point, power = _scaling(exponent - 1 - shift)
    # Keep the upper 64 bits of each product, rounded.
    top = (((upper << shift) * factor >> _BITS - 1) + 1 >> 1) - 1
    lower = (upper - 2) << shift if significand != _HIDDEN_BIT else ((upper << 1) - 3) << (shift - 1)
    bottom = ((lower * factor >> _BITS - 1) + 1 >> 1) + 1
    middle = ((significand << shift + 1) * factor >> _BITS - 1) + 1 >> 1
    digits, place = _digits_between(top, top - bottom, top - middle, point, place + power)
    return digits, place - power


@cache
def _scaling(scale: int) -> tuple[int, int, int]:
    """For a binary exponent, returns (multiplier, fractional bits of the product, power of ten applied)."""
    index = (math.ceil((-61 - scale) * _LOG10_OF_2 + 347) >> 3) + 1
    factor, factor_exponent = _power_of_ten(index)
    return factor, -(scale + factor_exponent + _BITS), _FIRST_POWER + (index << 3)


def _shortest(value: float) -> tuple[str, int]:
    """Like `digits_of`, but returns Python's shortest round-trip digits."""
    text, _, exponent = repr(value).partition("e")
    whole, _, part = text.partition(".")
    digits = (whole + part).lstrip("0")
    kept = digits.rstrip("0")
    return kept, int(exponent or 0) - len(part) + len(digits) - len(kept)


def _is_well_within(digits: int, place: int, value: float) -> bool:
    """Whether a decimal certainly lies between the midpoints, which Grisu2 knows only to 64 bits."""
    if not -_MAX_PLACES < place <= 0:
        return False
    fraction, exponent = math.frexp(value)
    if fraction == 0.5 or exponent > 53:
        return False
    scale: int = 10**-place
    distance = (digits << (53 - exponent)) - int(fraction * _SIGNIFICANDS) * scale
    return abs(distance) << 7 < 63 * scale


def _power_of_ten(index: int) -> tuple[int, int]:
    """10 ** (-348 + 8 * index) as 64 bits, rounded, and the exponent of two."""
    power = _FIRST_POWER + (index << 3)
    above, below = (10**power, 1) if power >= 0 else (1, 10**-power)
    exponent = above.bit_length() - below.bit_length() - _BITS
    while True:
        shifted, by = (above << -exponent, below) if exponent < 0 else (above, below << exponent)
        significand, rest = divmod(shifted, by)
        if significand.bit_length() == _BITS:
            return significand + (2 * rest >= by), exponent
        exponent += 1 if significand.bit_length() > _BITS else -1


def _digits_between(top: int, width: int, gap: int, point: int, place: int) -> tuple[str, int]:
    """Generates the fewest digits within `width` below `top`, rounded towards the value `gap` below `top`.

    `point` is the number of fractional bits, and `place` the highest decimal exponent to try for the last digit.
    Returns the digits and the exponent of the last one.
    """
    while place >= 0:
        step = 10**place << point
        digits, rest = divmod(top, step)
        if rest <= width:
            return _round_last_digit(str(digits), width, rest, step, gap), place
        place -= 1
    unit = 1 << point
    while True:
        scale = 10**-place
        scaled = top * scale
        rest = scaled & (unit - 1)
        if rest < width * scale:
            near = gap * scale if -place < _ROUNDED_PLACES else 0
            return _round_last_digit(str(scaled >> point), width * scale, rest, unit, near), place
        place -= 1


def _round_last_digit(digits: str, width: int, rest: int, step: int, gap: int) -> str:
    """Decrements the last digit while that gets closer to the number and stays within `width`."""
    down = 0
    while rest < gap and width - rest >= step and (rest + step < gap or gap - rest > rest + step - gap):
        down += 1
        rest += step
    return digits[:-1] + str(int(digits[-1]) - down) if down else digits
