"""Runs cases.py, tries what the sandbox refuses, and holds connections open."""

import asyncio
import http.client
import os
import socket
import ssl
from collections.abc import Callable
from pathlib import Path
from typing import Any

from settings import HOST, REDIS, trusting

import cases
from quorate import Job, Worker

worker = Worker()
held: list[socket.socket] = []
# A deploy has no mounts, so this file is missing when it runs this line.
mounted = ssl.create_default_context(cafile="/certificates/ca.pem")


@worker.task
def case(job: Job) -> object:
    return [cases.answer(job.text)]


@worker.task
async def case_on_shared_loop(job: Job) -> object:
    return [repr(await cases.CASES[job.text]())]


@worker.task
def mounted_authority(_job: Job) -> object:
    return [cases.login(cases.secured(mounted)).decode()]


def https_with_certificate() -> None:
    context = trusting()
    Path("/tmp/client.pem").write_text(f"{os.environ['CLIENT_PEM']}\n{os.environ['CLIENT_KEY']}")
    context.load_cert_chain("/tmp/client.pem")
    http.client.HTTPSConnection(HOST, context=context).connect()


def older_tls() -> None:
    context = trusting()
    context.maximum_version = ssl.TLSVersion.TLSv1_2
    cases.secured(context)


def loop() -> Any:
    return asyncio.get_running_loop()


REFUSED: dict[str, Callable[[], object]] = {
    "listening": lambda: socket.create_server(("127.0.0.1", 0)),
    "source address": lambda: socket.create_connection(REDIS, source_address=("127.0.0.1", 0)),
    "udp": lambda: socket.socket(type=socket.SOCK_DGRAM),
    "unix": lambda: socket.AF_UNIX,
    "pair": socket.socketpair,
    "lookup": lambda: socket.gethostbyname(HOST),
    "peeking": lambda: socket.create_connection(REDIS).recv(1, socket.MSG_PEEK),
    "asyncio server": lambda: asyncio.start_server(print, "127.0.0.1", 0),
    "asyncio udp": lambda: loop().create_datagram_endpoint(asyncio.DatagramProtocol),
    "asyncio unix": lambda: loop().create_unix_connection(asyncio.Protocol, "/tmp/socket"),
    "memory tls": lambda: trusting().wrap_bio(ssl.MemoryBIO(), ssl.MemoryBIO(), False, HOST),
    "unwrapping": lambda: cases.secured(trusting()).unwrap(),
    "older tls": older_tls,
    "https with certificate": https_with_certificate,
    "missing authority": lambda: cases.secured(ssl.create_default_context(cafile="/missing.pem")),
}


@worker.task
async def refused(job: Job) -> None:
    if asyncio.iscoroutine(result := REFUSED[job.text]()):
        await result


@worker.task
def exhausting(_job: Job) -> object:
    opened = []
    try:
        while True:
            opened.append(socket.create_connection(REDIS))
    except OSError as error:
        count = len(opened)
        # Dropping a socket closes it, so another can be opened.
        opened.clear()
        return [count, str(error), cases.login(socket.create_connection(REDIS)).decode()]


@worker.task
async def holding(job: Job) -> object:
    sock = socket.create_connection(REDIS)
    held.append(sock)
    sock.sendall(cases.LOGIN + f"CLIENT SETNAME {job.text}\r\n".encode())
    return [sock.recv(10, socket.MSG_WAITALL).decode()]


worker.run()
