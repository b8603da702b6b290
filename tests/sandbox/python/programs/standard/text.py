"""Strings, encodings and regular expressions."""

import codecs
import difflib
import html
import locale
import re
import shlex
import string
import textwrap
import unicodedata

from programs.observe import Given, Values, attempt

ENCODINGS = ["utf-8", "utf-16", "utf-32-be", "latin-1", "cp1252", "koi8-r", "unicode_escape"]
ASIAN_ENCODINGS = ["shift_jis", "euc-kr", "gb18030", "big5", "iso2022_jp"]


def methods(given: Given) -> Values:
    for text in given.texts():
        yield text, text.upper(), text.casefold(), text.title(), text.split(), text.isidentifier()
        yield text, f"{text:*^20}", text.expandtabs(4), text.splitlines(), sorted(text)


def unicode_database(given: Given) -> Values:
    for text in given.texts():
        yield text, [unicodedata.normalize(form, text) for form in ("NFC", "NFD", "NFKC", "NFKD")]
        yield [(unicodedata.category(it), unicodedata.name(it, "")) for it in text[:4]]
    yield unicodedata.lookup("SNOWMAN"), unicodedata.east_asian_width("中"), "\N{EM DASH}"


def encodings(given: Given) -> Values:
    for encoding in ENCODINGS + ASIAN_ENCODINGS:
        for text in given.texts(4):
            yield encoding, text, text.encode(encoding, "replace")
    for blob in given.blobs():
        yield blob, blob.decode(errors="replace"), blob.decode(errors="surrogateescape")

    yield (
        "bücher.example".encode("idna"),
        "bücher".encode("punycode"),
        codecs.encode("abc", "rot13"),
    )
    yield attempt(b"\xff".decode)
    yield attempt(codecs.lookup, "no-such-encoding")
    yield codecs.lookup(locale.getpreferredencoding()).name


def regular_expressions(given: Given) -> Values:
    patterns = [r"\w+", r"(?i)[a-zß]+", r"(?<=\d)\D", r"\b.", r"(?P<first>.)(?P=first)", r"\S++\s"]
    for text in given.texts():
        yield text, [re.findall(it, text) for it in patterns], re.escape(text)
    yield re.sub(r"(\w+)@(\w+)", r"\2 at \1", "ann@home bob@work")
    yield attempt(re.compile, "(")


def layout(given: Given) -> Values:
    for text in given.texts():
        yield text, textwrap.wrap(text * 3, 10), html.escape(text), shlex.quote(text)
    yield html.unescape("&euro;&#x1F600;&nbsp;&notanentity;")
    yield string.Template("$who owes ${amount}").substitute(who="Ann", amount=3)
    yield list(difflib.unified_diff(given.texts(4), given.texts(4)))
    yield difflib.get_close_matches("appel", ["ape", "apple", "peach"])
