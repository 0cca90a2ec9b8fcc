"""Numbers in C's syntax: the scores of sorted sets, and the arithmetic of INCRBYFLOAT and HINCRBYFLOAT.

A score is a double, like Python's float. For the increments, Redis uses `long double`: 0.1 + 0.2 is 0.3 and not
0.30000000000000004. This module therefore rounds exact fractions as the 80-bit format of x86-64 does, and gives the
same results on any machine.
"""

import math
import re
from decimal import Decimal
from fractions import Fraction

from zdynamo.gateways.redis.replies import CommandError

NOT_A_FLOAT = "ERR value is not a valid float"
TEXT_BYTES_MAX = 5119  # Redis refuses a longer number.
DECIMALS = 17  # A result is rounded to this many decimal places.

_SIGNIFICAND_BITS = 64
_LOWEST_BIT = -16445  # The smallest positive number is 2 to this power.
_OVERFLOW = 2**16384
_EXPONENT_MAX = 40_000  # Beyond this exponent, any digits that fit in the text overflow or underflow.
_DECIMAL_EXPONENT_MAX = 10_100

_INFINITY = re.compile(rb"[+-]?inf(inity)?", re.IGNORECASE)
_DECIMAL = re.compile(rb"([+-]?)(?=\.?\d)(\d*+)\.?(\d*+)(?:e([+-]?\d+))?", re.IGNORECASE)
_HEXADECIMAL = re.compile(rb"([+-]?)0x(?=\.?[\da-f])([\da-f]*+)\.?([\da-f]*+)(?:p([+-]?\d+))?", re.IGNORECASE)


def parse_double(text: bytes, error: str = NOT_A_FLOAT) -> float:
    """Parse a score. Raises: CommandError, also if the number is too large or too small for a double."""
    if _INFINITY.fullmatch(text):
        return float(text)
    if match := _DECIMAL.fullmatch(text) or _HEXADECIMAL.fullmatch(text):
        number = _nearest_double(match)
        if math.isfinite(number) and (number or not (match[2] + match[3]).strip(b"0")):
            return number
    raise CommandError(error)


def parse_double_leniently(text: bytes, error: str) -> float:
    """Parse the bound of a range, as `strtod` does. Raise CommandError with the text `error`."""
    text = text.partition(b"\0")[0]
    if not text:
        return 0.0
    text = text.lstrip()
    if _INFINITY.fullmatch(text):
        return float(text)
    if match := _DECIMAL.fullmatch(text) or _HEXADECIMAL.fullmatch(text):
        return _nearest_double(match)
    raise CommandError(error)


def _nearest_double(match: re.Match[bytes]) -> float:
    try:
        return float(match[0]) if match.re is _DECIMAL else float.fromhex(match[0].decode())
    except OverflowError:
        return -math.inf if match[1] == b"-" else math.inf


def parse_float(text: bytes, error: str = NOT_A_FLOAT) -> Fraction | None:
    """Return the nearest representable number, or None for an infinity. Raise CommandError with the text `error`."""
    if len(text) <= TEXT_BYTES_MAX:
        if _INFINITY.fullmatch(text):
            return None
        if (exact := _parse_exactly(text)) is not None:
            number = _round(exact)
            if abs(number) < _OVERFLOW and (number or not exact):
                return number
    raise CommandError(error)


def add_floats(number: Fraction | None, increment: Fraction | None) -> bytes:
    """Return the sum as text without an exponent or trailing zeros. Raises: CommandError unless it is finite."""
    if number is None or increment is None or abs(total := _round(number + increment)) >= _OVERFLOW:
        raise CommandError("ERR increment would produce NaN or Infinity")
    scaled = round(total * 10**DECIMALS)
    digits = str(Decimal(abs(scaled))).zfill(DECIMALS + 1)  # Unlike int, Decimal converts more than 4,300 digits.
    text = f"{'-' if scaled < 0 else ''}{digits[:-DECIMALS]}.{digits[-DECIMALS:]}"
    return text.rstrip("0").removesuffix(".").encode()


def _parse_exactly(text: bytes) -> Fraction | None:
    """Return the value of a number in C's syntax, or None if the text is invalid or far out of range."""
    match = _DECIMAL.fullmatch(text) or _HEXADECIMAL.fullmatch(text)
    if match is None:
        return None
    sign, whole, fraction, power = (part.decode() for part in match.groups(b"0"))
    if match.re is _DECIMAL:
        digits, base, shift, exponent_max = int(Decimal(whole + fraction)), 10, len(fraction), _DECIMAL_EXPONENT_MAX
    else:
        digits, base, shift, exponent_max = int(whole + fraction, 16), 2, 4 * len(fraction), _EXPONENT_MAX
    if not digits:
        return Fraction(0)
    exponent = int(Decimal(power)) - shift
    if abs(exponent) > exponent_max:
        return None
    return (-digits if sign == "-" else digits) * Fraction(base) ** exponent


def _round(exact: Fraction) -> Fraction:
    """Round to the nearest representable number, with ties to even. The result may be beyond the largest one."""
    top_bit = exact.numerator.bit_length() - exact.denominator.bit_length()
    if abs(exact) < Fraction(2) ** top_bit:
        top_bit -= 1
    unit = Fraction(2) ** max(top_bit - _SIGNIFICAND_BITS + 1, _LOWEST_BIT)
    return round(exact / unit) * unit
