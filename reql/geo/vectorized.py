"""Geodesic distances from one point to many, vectorized with numpy.

Invariant: every value is computed by the same steps as in `karney`, so results are bit-identical. Special cases return
None and are left to the scalar code. Trigonometric functions come from `math` where numpy's round differently.
"""

import math
from collections.abc import Callable, Sequence
from typing import Any, Final, NamedTuple

import numpy

from rewinddb.reql.geo import series
from rewinddb.reql.geo.geometry import Position
from rewinddb.reql.geo.karney import DEGREE, EPSILON, Geodesics

ROUNDING_SAMPLES: Final = 10_000  # sample size for checking that numpy rounds like `math`
MAX_NEWTON_STEPS: Final = 12  # of Newton's method, which takes three for most pairs of points

np: Final[Any] = numpy  # whose types do not fit what `series` does with arrays
Numbers = Any  # numpy.ndarray[float], for which `series` has no type
Pair = tuple[Numbers, Numbers]


def _rounding_like_math(ufunc: Any, function: Callable[..., float]) -> Callable[..., Numbers]:
    """Returns numpy's function if it matches `math` on this processor, else an elementwise wrapper of `math`."""
    tried = [np.linspace(-3.1, 3.1, ROUNDING_SAMPLES), np.linspace(1.9, -2.3, ROUNDING_SAMPLES)][: ufunc.nin]

    def one_by_one(*values: Numbers) -> Numbers:
        return np.fromiter(map(function, *(value.tolist() for value in values), strict=True), float, len(values[0]))

    return ufunc if np.array_equal(ufunc(*tried), one_by_one(*tried)) else one_by_one


_sin: Final = _rounding_like_math(np.sin, math.sin)
_cos: Final = _rounding_like_math(np.cos, math.cos)
_atan2: Final = _rounding_like_math(np.arctan2, math.atan2)


def _length(x: Numbers, y: Numbers) -> Numbers:
    return np.sqrt(x * x + y * y)


def _unit(sine: Numbers, cosine: Numbers) -> Pair:
    length = _length(sine, cosine)
    return sine / length, cosine / length


def _arc(sine: Numbers, cosine: Numbers) -> Numbers:
    return _atan2(np.maximum(sine, 0.0) + 0.0, cosine)  # without -0


def on_sphere(positions: Sequence[Position]) -> Numbers:
    """Returns longitudes and latitudes after a round trip through the unit sphere (see `shapes.Point`)."""
    longitude, latitude = np.array(positions, dtype=float).T
    theta, phi = np.where(longitude == 180.0, -180.0, longitude) * DEGREE, latitude * DEGREE
    cosphi = _cos(phi)
    x, y, z = _cos(theta) * cosphi, _sin(theta) * cosphi, _sin(phi)
    back = 180 / math.pi
    return np.array([back * _atan2(y, x), back * _atan2(z, _length(x, y))])


def columns(positions: Sequence[Position]) -> Numbers:
    """Returns longitude and latitude arrays for positions that already come from the unit sphere."""
    return np.array(positions, dtype=float).T


def distances(earth: Geodesics, points: Numbers, other: Position) -> list[float | None]:
    """Returns each point's distance from `other`, or None where the scalar code is needed."""
    out: list[float | None] = [None] * points.shape[1]
    with np.errstate(all="ignore"):  # excluded pairs may produce NaN or overflow
        pairs = _Pairs(earth, points, other)
        for numbers, found in pairs.solve():
            for number, distance in zip(numbers.tolist(), found.tolist(), strict=True):
                out[number] = distance
    return out


def _column(*rows: tuple[float, ...]) -> Numbers:
    """Transposes coefficients for `_Series`, shaped to broadcast against one value per pair."""
    return np.array(rows, dtype=float).T[:, :, None]


# Coefficients of the length and reduced length in `arcs`. Each term is a power of eps times ((a * e + b) * e + c) / d,
# where e is eps squared.
_A, _B, _C, _D = _column(
    (-1, 6, -16, 32), (-9, 64, -128, 2048), (0, 9, -16, 768), (0, 3, -5, 512), (0, 0, -7, 1280), (0, 0, -7, 2048),
    (1, 2, 16, 32), (35, 64, 384, 2048), (0, 15, 80, 768), (0, 7, 35, 512), (0, 0, 63, 1280), (0, 0, 77, 2048),
)  # fmt: skip
_SQUARES: Final = _column((1, 4), (25, 36))  # of a1 and a2


class _Series:
    """The series of `arcs` for one ellipsoid. Series of the same form are evaluated together, padded with zeros."""

    def __init__(self, n: float) -> None:
        polynomials = [series.a3_terms(n), *series.c3_terms(n)]
        self._terms = _column(*((*terms, *[0] * (6 - len(terms))) for terms in polynomials))

    def at(self, eps: Numbers) -> tuple[Numbers, Numbers, Numbers]:
        """Returns a3, the coefficients of c3, c1 and c2, and (a1 - 1, a2 - 1)."""
        powers = np.multiply.accumulate(np.broadcast_to(eps, (6, len(eps))))
        e = powers[1]
        value = self._terms[5]
        for terms in self._terms[4::-1]:
            value = eps * value + terms
        out = np.zeros((3, 6, len(eps)))
        out[0, :5] = value[1:] * powers[:5]
        out[1:] = (np.concatenate([powers, powers]) * ((_A * e + _B) * e + _C) / _D).reshape(2, 6, -1)
        t1, t2 = e * (e * (_SQUARES[0] * e + _SQUARES[1]) + 64) / 256
        return value[0], out, ((t1 + eps) / (1 - eps), t2 * (1 - eps) - eps)


def _by_sine(factor: Numbers, terms: Numbers) -> Numbers:
    """`series.by_sine` for several series and points at once."""
    first, second, third, fourth, fifth, older = terms[:, :, None].swapaxes(0, 1)
    newer = factor * older + fifth
    older = factor * newer - older + fourth
    newer = factor * older - newer + third
    older = factor * newer - older + second
    return factor * older - newer + first


class _Unsolved(NamedTuple):
    """The pairs that Newton's method still works on. The last axis of each array runs over these pairs."""

    numbers: Numbers  # their positions among all points
    sbet: Numbers  # this and the next two have a row for each end of the geodesic
    cbet: Numbers
    dn: Numbers
    rest: Numbers  # cbet2 squared, minus cbet1 squared
    lam12: Numbers
    salp1: Numbers  # with calp1, the current guess of the initial azimuth
    calp1: Numbers
    was_near: Numbers  # whether the last guess almost met the tolerance, which is then wider

    def where(self, mask: Numbers) -> _Unsolved:
        if mask.all():
            return self
        kept = np.flatnonzero(mask)
        return _Unsolved(*[values.take(kept, axis=-1) for values in self])


class _Pairs:
    """Pairs of points in the canonical order of `karney`, which also explains the names."""

    def __init__(self, earth: Geodesics, points: Numbers, other: Position) -> None:
        self.earth = earth
        self.f, self.f1, self.ep2, self.n, self.short_arc = earth.shape
        self.series = _Series(self.n)
        longitude, latitude = points
        angles = np.empty((3, len(longitude)))
        angles[0], angles[1], angles[2] = _difference(longitude, other[0]), latitude, other[1]
        angles = _rounded(angles)
        lon12, size1, size2 = np.abs(angles)
        is_usual = (size1 < 90) & (size2 < 90) & (lon12 > 0) & (lon12 < 180) & (longitude >= -180) & (longitude < 180)
        is_usual &= -180 <= other[0] < 180
        latitudes = angles[1:]  # the first end is to be the one further from the equator, and in the south
        latitudes = np.where(size1 >= size2, latitudes, latitudes[::-1])
        latitudes *= np.where(latitudes[0] >= 0, -1.0, 1.0)
        sbet, cbet = self._beta(latitudes)
        (sbet1, sbet2), (cbet1, cbet2) = sbet, cbet
        rest = np.where(cbet1 < -sbet1, (cbet2 - cbet1) * (cbet1 + cbet2), (sbet1 - sbet2) * (sbet1 + sbet2))
        lam12 = lon12 * DEGREE
        salp1, calp1, has_start = self._start(sbet1, cbet1, sbet2, cbet2, lam12)
        is_usual &= has_start & (sbet1 != 0) & (cbet1 != cbet2) & (np.abs(sbet2) != -sbet1)
        dn = np.sqrt(1 + self.ep2 * (sbet * sbet))
        numbers, was_near = np.arange(len(lon12)), np.zeros(len(lon12), dtype=bool)
        self.unsolved = _Unsolved(numbers, sbet, cbet, dn, rest, lam12, salp1, calp1, was_near).where(is_usual)

    def _beta(self, latitude: Numbers) -> Pair:
        phi = latitude * DEGREE
        return _unit(self.f1 * _sin(phi), _cos(phi))

    def _start(self, sbet1: Numbers, cbet1: Numbers, sbet2: Numbers, cbet2: Numbers, lam12: Numbers) -> Any:
        """Returns the initial azimuth guess and a mask of the pairs for which it is valid."""
        sbet12 = sbet2 * cbet1 - cbet2 * sbet1
        sum12 = sbet2 * cbet1 + cbet2 * sbet1
        is_near = (cbet2 * cbet1 + sbet2 * sbet1 >= 0) & (sbet12 < 0.5) & (cbet2 * lam12 < 0.5)
        middle = (sbet1 + sbet2) * (sbet1 + sbet2)
        middle /= middle + (cbet1 + cbet2) * (cbet1 + cbet2)
        omg12 = np.where(is_near, lam12 / (self.f1 * np.sqrt(1 + self.ep2 * middle)), lam12)
        somg12, comg12 = _sin(omg12), _cos(omg12)
        salp1 = cbet2 * somg12
        bend = cbet2 * sbet1 * (somg12 * somg12)
        calp1 = np.where(comg12 >= 0, sbet12 + bend / (1 + comg12), sum12 - bend / (1 - comg12))
        ssig12 = _length(salp1, calp1)
        csig12 = sbet1 * sbet2 + cbet1 * cbet2 * comg12
        is_usual = (salp1 > 0) & (ssig12 >= self.short_arc)
        is_usual &= (csig12 >= 0) | (ssig12 >= 6 * abs(self.n) * math.pi * (cbet1 * cbet1))
        return *_unit(salp1, calp1), is_usual

    def solve(self) -> Any:
        """Runs Newton's method on the initial azimuths, and yields (pair indexes, distances) as pairs converge."""
        pairs = self.unsolved
        for _ in range(MAX_NEWTON_STEPS):
            if not len(pairs.numbers):
                return
            found, distance, slope = self._guess(pairs)
            error = found - pairs.lam12
            size = np.abs(error)
            is_converged = ~(size >= np.where(pairs.was_near, 8, 2) * EPSILON)
            if is_converged.any():
                arrived = is_converged & (slope != 0)
                yield pairs.numbers[arrived], 0 + distance[arrived] * self.earth.b
                if is_converged.all():
                    return
            change = -error / slope
            change[~np.isfinite(change)] = 4.0  # more than pi, which leaves the pair to the scalar code
            s, c = _sin(change), _cos(change)
            salp1, calp1 = pairs.salp1 * c + pairs.calp1 * s, pairs.calp1 * c - pairs.salp1 * s
            is_active = ~is_converged & (slope > 0) & (salp1 > 0) & (np.abs(change) < math.pi)
            salp1, calp1 = _unit(salp1, calp1)
            pairs = pairs._replace(salp1=salp1, calp1=calp1, was_near=size <= 16 * EPSILON).where(is_active)

    def _guess(self, pairs: _Unsolved) -> tuple[Numbers, Numbers, Numbers]:
        """Returns each geodesic's longitude at the second latitude, its length, and d(longitude)/d(azimuth)."""
        sbet, cbet, dn, salp1, calp1 = pairs.sbet, pairs.cbet, pairs.dn, pairs.salp1, pairs.calp1
        salp0, calp0 = salp1 * cbet[0], _length(calp1, salp1 * sbet[0])
        slope1 = calp1 * cbet[0]
        calp2 = np.sqrt(slope1 * slope1 + pairs.rest) / cbet[1]
        somg, comg = salp0 * sbet, np.array([slope1, calp2 * cbet[1]])
        ssig, csig = _unit(sbet, comg)
        cs, sc, ss = csig[0] * ssig[1], ssig[0] * csig[1], ssig[0] * ssig[1]
        cc = csig[0] * csig[1]
        sig12 = _arc(cs - sc, cc + ss)
        omg12 = _arc(comg[0] * somg[1] - somg[0] * comg[1], comg[0] * comg[1] + somg[0] * somg[1])
        k2 = calp0 * calp0 * self.ep2
        eps = k2 / (2 * (1 + np.sqrt(1 + k2)) + k2)
        factor, double = 2 * (csig - ssig) * (csig + ssig), 2 * ssig * csig
        a3, terms, (a1, a2) = self.series.at(eps)
        b3, b1, b2 = double * _by_sine(factor, terms)
        lam12 = omg12 + salp0 * (-self.f * a3) * (sig12 + (b3[1] - b3[0]))
        ab1 = (1 + a1) * (b1[1] - b1[0])
        j12 = (a1 - a2) * sig12 + (ab1 - (1 + a2) * (b2[1] - b2[0]))
        reduced = dn[1] * cs - dn[0] * sc - cc * j12
        slope = np.where(calp2 == 0, 0.0, reduced * (self.f1 / (calp2 * cbet[1])))
        return lam12, (1 + a1) * sig12 + ab1, slope


def _rounded(degrees: Numbers) -> Numbers:
    size = np.abs(degrees)
    size = np.where(size < 0.0625, 0.0625 - (0.0625 - size), size)
    return np.where(degrees < 0, -size, size)


def _difference(x: Numbers, y: float) -> Numbers:
    total = y - x
    up = total - y
    rest = -((up + x) + ((total - up) - y))
    total = np.where((total - 180) + rest > 0, total - 360, np.where((total + 180) + rest <= 0, total + 360, total))
    return total + rest
