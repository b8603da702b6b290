"""Integers, floats, decimals and random numbers."""

import cmath
import decimal
import fractions
import math
import random
import secrets
import statistics
import struct
import uuid

from programs.observe import Given, Values, attempt


def integers(given: Given) -> Values:
    for number in given.integers(-(2**90), 2**90):
        yield (
            number,
            divmod(number, 2**33 + 1),
            pow(number, 5, 10**20),
            number >> 40,
            f"{number:_x}",
        )
        yield math.isqrt(abs(number)), float(number), number.to_bytes(12, signed=True)
    yield math.factorial(30), math.comb(100, 50), sum(range(2**31 - 2, 2**31 + 2))


def floats(given: Given) -> Values:
    functions = [math.sin, math.exp, math.log, math.sqrt, math.erf, math.gamma, math.atan]
    for _ in range(30):
        number = given.random.uniform(0.01, 50)
        yield (
            number,
            round(number, 2),
            f"{number:.3e}",
            number.hex(),
            struct.pack("<efd", *[number] * 3),
        )
        yield number, [f"{function(number):.11g}" for function in functions]

    yield math.fsum([0.1] * 10), math.nextafter(1, 2), cmath.sqrt(-4), round(2.5), -7.5 // 2
    yield attempt(math.sqrt, -1)
    yield attempt(math.exp, 1000)
    yield attempt(int, math.nan)


def decimals(given: Given) -> Values:
    cent = decimal.Decimal("0.01")
    for number in given.integers(1, 10**12):
        value = decimal.Decimal(number) / 7
        yield value, value.quantize(cent, decimal.ROUND_HALF_EVEN), value.sqrt(), f"{value:,.2f}"
        yield fractions.Fraction(number, 360).limit_denominator(50)
    yield attempt(decimal.Decimal, "one")
    yield attempt(lambda: cent / 0)


def summaries(given: Given) -> Values:
    numbers = given.integers(0, 1000)
    yield statistics.mean(numbers), statistics.median(numbers), statistics.stdev(numbers)
    yield statistics.quantiles(numbers), statistics.multimode(numbers)


def randomness(given: Given) -> Values:
    seeded = random.Random(given.random.getrandbits(100))
    yield seeded.random(), seeded.sample(range(1000), 5), seeded.getrandbits(70)
    yield uuid.uuid5(uuid.NAMESPACE_DNS, "example.org"), uuid.uuid4().version, uuid.uuid7().version
    yield len({secrets.token_hex(8) for _ in range(50)}), len({uuid.uuid4() for _ in range(50)})
