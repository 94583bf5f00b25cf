"""The reference implementation of Grisu2, digit by digit as in Loitsch's paper."""

import math
import struct

HIDDEN_BIT = 1 << 52


def digits_of(value: float) -> tuple[str, int]:
    """The digits of a positive, finite double and the power of ten of the last one."""
    bits: int = struct.unpack("<Q", struct.pack("<d", value))[0]
    exponent, significand = bits >> 52, bits & (HIDDEN_BIT - 1)
    significand, exponent = (significand | HIDDEN_BIT, exponent - 1075) if exponent else (significand, -1074)
    upper = 2 * significand + 1
    shift = 64 - upper.bit_length()
    scale = exponent - 1 - shift
    if significand == HIDDEN_BIT:
        lower = (4 * significand - 1) << (exponent - 2 - scale)
    else:
        lower = (2 * significand - 1) << (exponent - 1 - scale)
    index = (math.ceil((-61 - scale) * 0.30102999566398114 + 347) >> 3) + 1
    factor, factor_exponent = power_of_ten(-348 + 8 * index)
    top = product(upper << shift, factor) - 1
    width = top - product(lower, factor) - 1
    gap = top - product(significand << (exponent - scale), factor)
    digits, place = digits_between(top, width, gap, -(scale + factor_exponent + 64))
    return digits, place + 348 - 8 * index


def power_of_ten(power: int) -> tuple[int, int]:
    """64 rounded bits, and the exponent of two."""
    above, below = (10**power, 1) if power >= 0 else (1, 10**-power)
    exponent = above.bit_length() - below.bit_length() - 65
    while True:
        shifted, by = (above << -exponent, below) if exponent < 0 else (above, below << exponent)
        significand = (2 * shifted + by) // (2 * by)
        if significand.bit_length() <= 64:
            return significand, exponent
        exponent += 1


def product(one: int, other: int) -> int:
    return (one * other + (1 << 63)) >> 64


def digits_between(top: int, width: int, gap: int, point: int) -> tuple[str, int]:
    whole, part = top >> point, top & ((1 << point) - 1)
    digits = ""
    for place in reversed(range(len(str(whole)))):
        digits += str(whole // 10**place % 10)
        rest = ((whole % 10**place) << point) + part
        if rest <= width:
            return moved(digits, width, rest, 10**place << point, gap), place
    place = 0
    while True:
        part, width, place = part * 10, width * 10, place - 1
        digits += str(part >> point)
        part &= (1 << point) - 1
        if part < width:
            return moved(digits, width, part, 1 << point, gap * 10**-place if place > -10 else 0), place


def moved(digits: str, width: int, rest: int, step: int, gap: int) -> str:
    last = int(digits[-1])
    while rest < gap and width - rest >= step and (rest + step < gap or gap - rest > rest + step - gap):
        last, rest = last - 1, rest + step
    return digits[:-1] + str(last)
