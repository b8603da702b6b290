"""Compression and archives."""

import gzip
import importlib
import io
import tarfile
import zipfile
import zlib

from programs.observe import Given, Values, attempt


def deflate(given: Given) -> Values:
    for blob in given.blobs():
        yield zlib.decompress(zlib.compress(blob * 9)) == blob * 9, zlib.adler32(blob)
        yield gzip.decompress(gzip.compress(blob))
    yield zlib.decompress(bytes.fromhex("789ccb48cdc9c90700062c0215"))
    yield attempt(zlib.decompress, b"not compressed")


def bzip2(given: Given) -> Values:
    yield _round_trip("bz2", given)


def xz(given: Given) -> Values:
    yield _round_trip("lzma", given)


def zip_and_tar(given: Given) -> Values:
    content = given.blobs(1)[0]

    file = io.BytesIO()
    with zipfile.ZipFile(file, "w", zipfile.ZIP_DEFLATED) as archive:
        archive.writestr("folder/é.bin", content)
    with zipfile.ZipFile(file) as archive:
        yield archive.namelist(), archive.read("folder/é.bin"), archive.testzip()

    file = io.BytesIO()
    member = tarfile.TarInfo("é.bin")
    member.size = len(content)
    with tarfile.open(fileobj=file, mode="w:gz") as archive:
        archive.addfile(member, io.BytesIO(content))
    file.seek(0)
    with tarfile.open(fileobj=file) as archive:
        yield archive.getnames(), archive.extractfile("é.bin").read()


def _round_trip(module: str, given: Given) -> bytes:
    codec = importlib.import_module(module)
    return codec.decompress(codec.compress(given.blobs(1)[0]))
