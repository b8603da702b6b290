"""Temporary files and folders."""

import os
import shutil
import tempfile
from pathlib import Path

from programs.observe import Given, Values, attempt


def reading_and_writing(given: Given) -> Values:
    with tempfile.TemporaryDirectory() as folder:
        file = Path(folder, "é.txt")
        for text in given.texts(10):
            with file.open("a") as stream:
                stream.write(text)
            yield file.read_text(), file.stat().st_size

        with file.open("r+b") as stream:
            stream.seek(3)
            stream.write(b"x")
            stream.truncate(6)
            stream.flush()
            os.fsync(stream.fileno())
        yield file.read_bytes()

    with tempfile.NamedTemporaryFile() as named, tempfile.TemporaryFile() as unnamed:
        named.write(b"kept")
        named.flush()
        unnamed.write(Path(named.name).read_bytes())
        unnamed.seek(0)
        yield unnamed.read()


def folders(given: Given) -> Values:
    with tempfile.TemporaryDirectory() as folder:
        root = Path(folder)
        (root / "a/b").mkdir(parents=True)
        (root / "a/b/one.txt").write_text("1")
        shutil.copytree(root / "a", root / "copy")
        (root / "copy/b/one.txt").rename(root / "copy/two.txt")
        yield sorted(str(it.relative_to(root)) for it in root.rglob("*"))

        yield attempt((root / "missing").read_text)
        yield attempt((root / "a").mkdir)
        yield attempt((root / "a").read_text)
        yield attempt((root / "a").rmdir)

        shutil.rmtree(root / "a")
        yield os.listdir(root)
    yield root.exists()
