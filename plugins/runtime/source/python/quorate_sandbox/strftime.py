"""`time.strftime` with the local zone, and with the flags and conversions of the GNU C library.

WASI's C library returns an empty string for a format that has one of those.
"""

import re
import time
from typing import Any

_standard = time.strftime

_CONVERSION = re.compile(r"%([-_0^#]*)(\d*)([EO]?)(.?)", re.DOTALL)
# The conversions on which both libraries agree.
_SHARED = "aAbBcCdDeFgGhHIjmMnprRStTuUVwWxXyY%"
_PLAIN = re.compile(rf"(?:[^%]|%[{_SHARED}])*+")

# Each number's digits, and what fills them.
_NUMBERS = {
    **dict.fromkeys("CdgHImMSUVWy", (2, "0")),
    **dict.fromkeys("ekl", (2, " ")),
    **dict.fromkeys("GuwY", (1, "0")),
    "j": (3, "0"),
    "s": (1, " "),
}
_SYNONYMS = {"k": "H", "l": "I", "P": "p"}


def format_time(format: str, fields: Any = None, /) -> str:
    if fields is None:
        fields = time.localtime()
    if not isinstance(format, str) or _PLAIN.fullmatch(format):
        return _standard(format, fields)
    return _CONVERSION.sub(lambda match: _convert(match, fields), format)


def _convert(match: re.Match[str], fields: Any) -> str:
    flags, width, _modifier, letter = match.groups()
    text = _text_of(letter, fields)
    if text is None:
        return match[0]

    if letter == "P" or ("#" in flags and letter in "pZ"):
        text = text.lower()
    elif "^" in flags or ("#" in flags and letter in "aAbBh"):
        text = text.upper()

    digits, filler = _NUMBERS.get(letter, (0, " "))
    if letter in _NUMBERS:
        text = str(int(text))
    match flags.replace("^", "").replace("#", "")[-1:]:
        case "-":
            return text.rjust(int(width or 0))
        case "_":
            filler = " "
        case "0":
            filler = "0"
    return text.rjust(max(int(width or 0), digits), filler)


def _text_of(letter: str, fields: Any) -> str | None:
    """Returns nothing for an unknown conversion."""
    is_summer = fields[8]
    match letter:
        case "s":
            return str(int(time.mktime(fields)))
        case "Z":
            fallback = "" if is_summer < 0 else time.tzname[is_summer > 0]
            return getattr(fields, "tm_zone", None) or fallback
        case "z" if is_summer < 0:
            return ""
        case "z":
            offset = getattr(fields, "tm_gmtoff", None) or 0
            hours, minutes = divmod(abs(offset) // 60, 60)
            return f"{'-' if offset < 0 else '+'}{hours:02}{minutes:02}"

    letter = _SYNONYMS.get(letter, letter)
    return _standard(f"%{letter}", fields) if letter and letter in _SHARED else None
