"""The paths and words on which the packaging scripts and the interpreter agree. Both import this file."""

APP = "/app"
# The layer of packages, and the folder in it by whose name libraries tell installed code.
LAYER = "/quorate"
SITE = "site-packages"
PACKAGES = f"{LAYER}/{SITE}"
# The folder through which a deploy gives the interpreter a job. See `tools`.
TOOL = "/quorate-tool"

# In the layer: the time zone database, and the reason for each module that is left out.
ZONES = "zoneinfo"
LEFT_OUT = "left-out.json"

# componentize-py links the files of its second folder that have this suffix, under these names.
LINKED = "/1"
NATIVE_SUFFIX = ".cpython-314-wasm32-wasi.so"

RUN_OUTSIDE = "run this worker outside the sandbox, with `python`"
