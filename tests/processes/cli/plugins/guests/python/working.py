"""An agent that uses the standard library and a PyPI package. The input selects what it does."""

import logging
import os
import random
from datetime import UTC, datetime
from uuid import uuid4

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
    raise ValueError("out of biscuits")


class Working:
    def describe(self) -> Descriptor:
        return Descriptor(name="probe", capabilities=["probe"])

    def handle(self, work: Work) -> Payload:
        return Payload_Inline(str(run(work.input.value.decode())).encode())
