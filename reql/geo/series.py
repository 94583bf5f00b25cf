"""The series of Karney's geodesic algorithms (Algorithms for geodesics, J. Geodesy 87, 2013), to sixth order.

Each sum is evaluated in the same order as in the GeographicLib of 2013, to match RethinkDB's last digits. `eps` is the
expansion parameter of a geodesic, and `n` the third flattening of the ellipsoid.
"""

from collections.abc import Sequence


def sine_sum(sine: float, cosine: float, coefficients: Sequence[float]) -> float:
    """The sum of c[i] sin(2 i x) for i from 1 to 5 or 6, from the sine and cosine of x."""
    return 2 * sine * cosine * by_sine(2 * (cosine - sine) * (cosine + sine), coefficients)


def by_sine(factor: float, coefficients: Sequence[float]) -> float:
    """Returns `sine_sum` divided by sin(2 x), given 2 cos(2 x), by Clenshaw summation."""
    if len(coefficients) == 6:
        first, second, third, fourth, fifth, older = coefficients
        newer = factor * older + fifth
        older = factor * newer - older + fourth
    else:
        first, second, third, older, newer = coefficients
        older = factor * newer + older
    newer = factor * older - newer + third
    older = factor * newer - older + second
    return factor * older - newer + first


def a1_minus_1(eps: float) -> float:
    eps2 = eps * eps
    t = eps2 * (eps2 * (eps2 + 4) + 64) / 256
    return (t + eps) / (1 - eps)


def _powers(eps: float) -> tuple[float, float, float, float, float, float, float]:
    """eps squared, then eps to the powers 1 to 6."""
    d2 = eps * eps
    d3 = d2 * eps
    d4 = d3 * eps
    d5 = d4 * eps
    return eps * eps, eps, d2, d3, d4, d5, d5 * eps


def c1(eps: float) -> list[float]:
    """Coefficients for the distance along a geodesic, from the arc on the auxiliary sphere."""
    e, d1, d2, d3, d4, d5, d6 = _powers(eps)
    return [
        d1 * ((6 - e) * e - 16) / 32,
        d2 * ((64 - 9 * e) * e - 128) / 2048,
        d3 * (9 * e - 16) / 768,
        d4 * (3 * e - 5) / 512,
        -7 * d5 / 1280,
        -7 * d6 / 2048,
    ]


def c1_reverted(eps: float) -> list[float]:
    """Coefficients for the arc, from the distance."""
    e, d1, d2, d3, d4, d5, d6 = _powers(eps)
    return [
        d1 * (e * (205 * e - 432) + 768) / 1536,
        d2 * (e * (4005 * e - 4736) + 3840) / 12288,
        d3 * (116 - 225 * e) / 384,
        d4 * (2695 - 7173 * e) / 7680,
        3467 * d5 / 7680,
        38081 * d6 / 61440,
    ]


def a3_terms(n: float) -> list[float]:
    """The polynomial in eps for A3, the longitude factor; evaluated by `horner`."""
    return [1, (n - 1) / 2, (n * (3 * n - 1) - 2) / 8, ((-n - 3) * n - 1) / 16, (-2 * n - 3) / 64, -3 / 128]


def c3_terms(n: float) -> list[list[float]]:
    """The polynomials in eps for the coefficients of `c3`."""
    return [
        [(1 - n) / 4, (1 - n * n) / 8, ((3 - n) * n + 3) / 64, (2 * n + 5) / 128, 3 / 128],
        [((n - 3) * n + 2) / 32, ((-3 * n - 2) * n + 3) / 64, (n + 3) / 128, 5 / 256],
        [(n * (5 * n - 9) + 5) / 192, (9 - 10 * n) / 384, 7 / 512],
        [(7 - 14 * n) / 512, 7 / 512],
        [21 / 2560],
    ]


def horner(terms: Sequence[float], eps: float) -> float:
    value = 0.0
    for term in reversed(terms):
        value = eps * value + term
    return value


def c3(terms: Sequence[Sequence[float]], eps: float) -> tuple[float, float, float, float, float]:
    """Coefficients for the longitude, from the arc."""
    (a0, a1, a2, a3, a4), (b0, b1, b2, b3), (c0, c1, c2), (d0, d1), (e0,) = terms
    eps2 = eps * eps
    eps3 = eps2 * eps
    eps4 = eps3 * eps
    return (
        (eps * (eps * (eps * (eps * a4 + a3) + a2) + a1) + a0) * eps,
        (eps * (eps * (eps * b3 + b2) + b1) + b0) * eps2,
        (eps * (eps * c2 + c1) + c0) * eps3,
        (eps * d1 + d0) * eps4,
        e0 * (eps4 * eps),
    )
