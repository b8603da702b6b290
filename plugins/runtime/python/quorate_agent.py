"""An agent's entry point, which runs at build time. Instances start from a snapshot of its result."""

import importlib

from quorate_runtime import archive, hooks, native

# The standard library loads these on first use. Otherwise, each instance would compile them.
LAZY_MODULES = ("_strptime", "copyreg", "hashlib", "traceback", "unicodedata", "warnings")
CODECS = ("ascii", "cp1252", "cp437", "idna", "latin_1", "punycode", "unicode_escape", "utf_8_sig")
WIDE_CODECS = ("utf_16", "utf_16_be", "utf_16_le", "utf_32")

hooks.install({"zoneinfo._common": ".stdlib.adapt_zoneinfo"})

for name in LAZY_MODULES:
    importlib.import_module(name)
for name in CODECS + WIDE_CODECS:
    importlib.import_module(f"encodings.{name}")

with native.explain_failed_import():
    Working = importlib.import_module("working").Working

archive.add_unimported_sources()
archive.install()
