"""An agent's entry point.

A component has no files, so it can use only the modules that were imported while it was built.
This imports those that the standard library itself loads on first use.
"""

import importlib

LAZY_MODULES = ("_strptime", "copyreg", "hashlib", "traceback", "unicodedata", "warnings")
CODECS = ("ascii", "cp1252", "cp437", "idna", "latin_1", "punycode", "unicode_escape", "utf_8_sig")
WIDE_CODECS = ("utf_16", "utf_16_be", "utf_16_le", "utf_32")

for name in LAZY_MODULES:
    importlib.import_module(name)
for name in CODECS + WIDE_CODECS:
    importlib.import_module(f"encodings.{name}")

Working = importlib.import_module("working").Working
