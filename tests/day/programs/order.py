"""Runs the worker of the workflows guide, with the mock bank in place of its stub `charge_card`.

Usage: order.py SOURCE
"""

import json
import os
import sys
import urllib.request
from typing import Any


def charge_card(order: dict[str, list[str]]) -> Any:
    payment = f"charge {order['items'][0]}"
    with urllib.request.urlopen(os.environ["BANK_URL"], payment.encode()) as response:
        return json.load(response)


example: dict[str, Any] = {"__name__": "__main__"}
exec(sys.argv[1], example)  # noqa: S102 - the source is the manual's
example["charge_card"] = charge_card
example["worker"].run()
