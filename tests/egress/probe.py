"""A hosted worker that goes where it is told, and reports what happened."""

import socket
import ssl
import urllib.request

from quorate import Job, Worker

worker = Worker()
held: list[socket.socket] = []


@worker.task
def fetch(job: Job) -> str:
    try:
        with urllib.request.urlopen(job.text, timeout=60) as response:
            return str(response.read().decode())
    except OSError as error:
        return f"failed: {error}"


@worker.task
def connect(job: Job) -> str:
    """Returns the server's greeting, and leaves the connection open."""
    request = job.json()
    try:
        connection = socket.create_connection((request["host"], request["port"]), timeout=60)
        if "roots" in request:
            context = ssl.create_default_context(cadata=request["roots"])
            if request.get("unverified"):
                context.check_hostname = False
                context.verify_mode = ssl.CERT_NONE
            connection = context.wrap_socket(connection, server_hostname=request["host"])

        held.append(connection)
        return connection.recv(100).decode()
    except OSError as error:
        return f"failed: {error}"


worker.run()
