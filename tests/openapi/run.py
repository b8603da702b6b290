"""Runs schemathesis against the OpenAPI document of a temporary cluster on loopback.

usage: run.py BINARY [OPTION...]      The options are passed on to `schemathesis run`.
"""

import json
import os
import socket
import subprocess
import sys
import tempfile
import urllib.request
from pathlib import Path

HERE = Path(__file__).resolve().parent

CHECKS = [
    "not_a_server_error",
    "status_code_conformance",
    "content_type_conformance",
    "response_headers_conformance",
    "response_schema_conformance",
    "unsupported_method",
    "ignored_auth",
]

# These requests can drain every node or move the quorum, so they run after all others.
RECONFIGURATION = "^/v1/cluster/(members|voters|leader)"

# Gives every listing an item whose schema can be checked.
SEED = [
    ("POST", "/v1/tasks", {"capabilities": ["echo"], "input": "hello", "labels": {"a": "b"}}),
    ("POST", "/v1/tasks", {"capabilities": ["absent"]}),
    ("POST", "/v1/agents", {"name": "w", "capabilities": ["w"], "slots": 1, "swarms": ["s"]}),
    ("POST", "/v1/schedules", {"name": "s", "cron": "@daily", "task": {"capabilities": ["echo"]}}),
    ("POST", "/v1/call/echo", "hello"),
    ("POST", "/v1/decisions", {"topic": "t", "value": "v"}),
    ("POST", "/v1/leases", {"segment": "app", "ttl_ms": 600000}),
    ("PUT", "/v1/secrets/KEY", "value"),
    ("PUT", "/v1/kv/app/key", "value"),
    ("PUT", "/v1/gossip/app/key", "value"),
]


def seed(url: str, headers: dict[str, str]) -> None:
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    for method, path, body in SEED:
        data = json.dumps(body).encode()
        request = urllib.request.Request(url + path, data, headers, method=method)
        opener.open(request, timeout=60).close()


def fuzz(url: str, token: str, folder: str, options: list[str]) -> int:
    authorization = f"Bearer {token}"
    seed(url, {"Authorization": authorization})
    command = [sys.executable, "-m", "schemathesis.cli"]
    command += ["--config-file", str(HERE / "schemathesis.toml")]
    command += ["run", f"{url}/v1/openapi.json", "--url", url, *options]
    command += ["--header", f"Authorization: {authorization}", "--checks", ",".join(CHECKS)]
    with socket.create_server(("127.0.0.1", 0)) as unused:
        environment = os.environ | {
            "SCHEMATHESIS_HOOKS": str(HERE / "hooks.py"),
            "QUORATE_MEMBER_ADDRESS": f"127.0.0.1:{unused.getsockname()[1]}",
            "NO_PROXY": "127.0.0.1",
            "PYTHONDONTWRITEBYTECODE": "1",
        }
        statuses = [
            subprocess.call([*command, flag, RECONFIGURATION], cwd=folder, env=environment)
            for flag in ["--exclude-path-regex", "--include-path-regex"]
        ]
    return int(any(statuses))


def main(binary: str, *options: str) -> int:
    with tempfile.TemporaryDirectory() as folder:
        homes = dict.fromkeys(["HOME", "XDG_CONFIG_HOME", "XDG_STATE_HOME"], folder)
        # Four nodes also form a council.
        command = [binary, "dev", "--nodes", "4", "--output", "json"]
        with subprocess.Popen(command, stdout=subprocess.PIPE, env=os.environ | homes) as dev:
            try:
                assert dev.stdout is not None
                cluster = json.loads(dev.stdout.readline())
                failed = fuzz(cluster["urls"][0], cluster["token"], folder, list(options))
                if dev.poll() is not None:
                    sys.exit(f"the cluster exited with status {dev.returncode}")
                return failed
            finally:
                dev.terminate()


if __name__ == "__main__":
    if len(sys.argv) < 2:
        sys.exit(__doc__)
    sys.exit(main(*sys.argv[1:]))
