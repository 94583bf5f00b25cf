"""Unrolled series evaluations for the inverse geodesic problem, the inner loop of every distance.

Operations follow the order of GeographicLib 1.32, which gives bit-identical results. Calls, loops and tuples would
double the time. Names are those of `karney`; c1 to c6 are series coefficients, and x and y are the Clenshaw recurrences
at the first and second point.
"""

from collections.abc import Callable
from math import atan2, hypot, sqrt

from rewinddb.reql.geo import series

Arc = tuple[float, float, float, float, float, float]
"""eps, sig12, ssig1, csig1, ssig2 and csig2."""

Guesser = Callable[[float, float, float, float, float, float, float], tuple[float, float, Arc]]
"""Takes sbet1, cbet1, sbet2, cbet2, the difference of the squares of the last two cosines, salp1 and calp1."""


def guesser(f: float, ep2: float, n: float) -> Guesser:
    """Returns the function that follows a geodesic from an initial azimuth to the second point's latitude."""
    t0, t1, t2, t3, t4, t5 = series.a3_terms(n)
    (p0, p1, p2, p3, p4), (q0, q1, q2, q3), (r0, r1, r2), (s0, s1), (u0,) = series.c3_terms(n)

    def guess(
        sbet1: float, cbet1: float, sbet2: float, cbet2: float, rest: float, salp1: float, calp1: float
    ) -> tuple[float, float, Arc]:
        """lam12, calp2 and the arc."""
        salp0, slope = salp1 * cbet1, salp1 * sbet1
        calp0 = sqrt(calp1 * calp1 + slope * slope)
        comg1 = calp1 * cbet1
        is_mirrored = cbet2 == cbet1 and abs(sbet2) == -sbet1
        calp2 = abs(calp1) if is_mirrored else sqrt(comg1 * comg1 + rest) / cbet2
        comg2 = calp2 * cbet2
        size = sqrt(sbet1 * sbet1 + comg1 * comg1) or hypot(sbet1, comg1)  # the squares may underflow
        ssig1, csig1 = sbet1 / size, comg1 / size
        size = sqrt(sbet2 * sbet2 + comg2 * comg2) or hypot(sbet2, comg2)
        ssig2, csig2 = sbet2 / size, comg2 / size
        sine = csig1 * ssig2 - ssig1 * csig2
        sig12 = atan2(sine if sine > 0 else 0.0, csig1 * csig2 + ssig1 * ssig2)
        somg1, somg2 = salp0 * sbet1, salp0 * sbet2
        sine = comg1 * somg2 - somg1 * comg2
        omg12 = atan2(sine if sine > 0 else 0.0, comg1 * comg2 + somg1 * somg2)
        k2 = calp0 * calp0 * ep2
        eps = k2 / (2 * (1 + sqrt(1 + k2)) + k2)
        eps2 = eps * eps
        eps3 = eps2 * eps
        eps4 = eps3 * eps
        c2 = (eps * (eps * (eps * q3 + q2) + q1) + q0) * eps2
        c3 = (eps * (eps * r2 + r1) + r0) * eps3
        c4 = (eps * s1 + s0) * eps4
        c5 = u0 * (eps4 * eps)
        factor1, factor2 = 2 * (csig1 - ssig1) * (csig1 + ssig1), 2 * (csig2 - ssig2) * (csig2 + ssig2)
        x4, y4 = factor1 * c5 + c4, factor2 * c5 + c4
        x3, y3 = factor1 * x4 - c5 + c3, factor2 * y4 - c5 + c3
        x2, y2 = factor1 * x3 - x4 + c2, factor2 * y3 - y4 + c2
        c1 = (eps * (eps * (eps * (eps * p4 + p3) + p2) + p1) + p0) * eps
        b312 = 2 * ssig2 * csig2 * (factor2 * y2 - y3 + c1) - 2 * ssig1 * csig1 * (factor1 * x2 - x3 + c1)
        a3 = eps * (eps * (eps * (eps * (eps * t5 + t4) + t3) + t2) + t1) + t0
        return omg12 + salp0 * (-f * a3) * (sig12 + b312), calp2, (eps, sig12, ssig1, csig1, ssig2, csig2)

    return guess


def length(arc: Arc) -> float:
    """The distance for b = 1."""
    eps, sig12, ssig1, csig1, ssig2, csig2 = arc
    e = eps * eps
    d3 = e * eps
    d4 = d3 * eps
    d5 = d4 * eps
    c6 = -7 * (d5 * eps) / 2048
    c5 = -7 * d5 / 1280
    c4 = d4 * (3 * e - 5) / 512
    c3 = d3 * (9 * e - 16) / 768
    c2 = e * ((64 - 9 * e) * e - 128) / 2048
    c1 = eps * ((6 - e) * e - 16) / 32
    factor1, factor2 = 2 * (csig1 - ssig1) * (csig1 + ssig1), 2 * (csig2 - ssig2) * (csig2 + ssig2)
    x5, y5 = factor1 * c6 + c5, factor2 * c6 + c5
    x4, y4 = factor1 * x5 - c6 + c4, factor2 * y5 - c6 + c4
    x3, y3 = factor1 * x4 - x5 + c3, factor2 * y4 - y5 + c3
    x2, y2 = factor1 * x3 - x4 + c2, factor2 * y3 - y4 + c2
    b112 = 2 * ssig2 * csig2 * (factor2 * y2 - y3 + c1) - 2 * ssig1 * csig1 * (factor1 * x2 - x3 + c1)
    scale = 1 + (e * (e * (e + 4) + 64) / 256 + eps) / (1 - eps)
    return scale * sig12 + scale * b112


def reduced_length(arc: Arc, dn: tuple[float, float]) -> float:
    """Returns the reduced length for b = 1: how far neighboring geodesics diverge per unit of initial azimuth."""
    eps, sig12, ssig1, csig1, ssig2, csig2 = arc
    e = eps * eps
    d3 = e * eps
    d4 = d3 * eps
    d5 = d4 * eps
    d6 = d5 * eps
    factor1, factor2 = 2 * (csig1 - ssig1) * (csig1 + ssig1), 2 * (csig2 - ssig2) * (csig2 + ssig2)
    double1, double2 = 2 * ssig1 * csig1, 2 * ssig2 * csig2
    c6, c5, c4 = -7 * d6 / 2048, -7 * d5 / 1280, d4 * (3 * e - 5) / 512
    x5, y5 = factor1 * c6 + c5, factor2 * c6 + c5
    x4, y4 = factor1 * x5 - c6 + c4, factor2 * y5 - c6 + c4
    c3, c2 = d3 * (9 * e - 16) / 768, e * ((64 - 9 * e) * e - 128) / 2048
    x3, y3 = factor1 * x4 - x5 + c3, factor2 * y4 - y5 + c3
    x2, y2 = factor1 * x3 - x4 + c2, factor2 * y3 - y4 + c2
    c1 = eps * ((6 - e) * e - 16) / 32
    b112 = double2 * (factor2 * y2 - y3 + c1) - double1 * (factor1 * x2 - x3 + c1)
    c6, c5, c4 = 77 * d6 / 2048, 63 * d5 / 1280, d4 * (7 * e + 35) / 512
    x5, y5 = factor1 * c6 + c5, factor2 * c6 + c5
    x4, y4 = factor1 * x5 - c6 + c4, factor2 * y5 - c6 + c4
    c3, c2 = d3 * (15 * e + 80) / 768, e * (e * (35 * e + 64) + 384) / 2048
    x3, y3 = factor1 * x4 - x5 + c3, factor2 * y4 - y5 + c3
    x2, y2 = factor1 * x3 - x4 + c2, factor2 * y3 - y4 + c2
    c1 = eps * (e * (e + 2) + 16) / 32
    b212 = double2 * (factor2 * y2 - y3 + c1) - double1 * (factor1 * x2 - x3 + c1)
    a1 = (e * (e * (e + 4) + 64) / 256 + eps) / (1 - eps)
    a2 = e * (e * (25 * e + 36) + 64) / 256 * (1 - eps) - eps
    j12 = (a1 - a2) * sig12 + ((1 + a1) * b112 - (1 + a2) * b212)
    return dn[1] * (csig1 * ssig2) - dn[0] * (ssig1 * csig2) - csig1 * csig2 * j12
