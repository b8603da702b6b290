"""An agent that uses the standard library and a PyPI package. The input selects what it does."""

import asyncio
import logging
import os
import random
import socket
from datetime import UTC, datetime
from uuid import uuid4
from zoneinfo import ZoneInfo

import inflection
from wit_world.exports.working import Descriptor, Payload, Payload_Inline, Work

logger = logging.getLogger(__name__)


def run(command: str) -> object:
    match command:
        case "print":
            print("printed first")
            print("printed second")
            logger.warning("logged")
            return ""
        case "now":
            return int(datetime.now(UTC).timestamp())
        case "env":
            return os.environ["COLOUR"]
        case "random":
            return random.random()
        case "uuid":
            return uuid4()
        case "package":
            return inflection.pluralize("octopus")
        case "lazy":
            return datetime.strptime("1999Z", "%Y%z").year, "€".encode("cp1252").hex()
        case "zone":
            return datetime(1999, 1, 1, tzinfo=ZoneInfo("UTC"))
        case "asyncio":
            return asyncio.run(asyncio.sleep(0, "awake"))
        case "socket":
            return socket.getaddrinfo("localhost", None)
    raise ValueError("out of biscuits")


class Working:
    def describe(self) -> Descriptor:
        return Descriptor(name="probe", capabilities=["probe"])

    def handle(self, work: Work) -> Payload:
        return Payload_Inline(str(run(work.input.value.decode())).encode())
