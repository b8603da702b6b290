"""Two network namespaces with one link between them, and no other.

The tests and their servers run in the outer one, which plays both the Internet and the private
network. The nodes under test run in the inner one.
"""

import os
import socket
import subprocess
from pathlib import Path

INSIDE = ["ip", "netns", "exec", "inside"]

# The outer namespace's addresses.
PUBLIC = "11.0.0.1"
PUBLIC_V6 = "2003:7::1"
PEER = "11.0.0.20"
PEER_API = "11.0.0.21"
PRIVATE = "10.7.0.1"
ALL_PRIVATE = [PRIVATE, "172.16.7.1", "192.168.7.1", "100.64.7.1", "169.254.7.1", "fd00:7::1"]
# The private address under the prefixes of NAT64 and 6to4.
TRANSLATED = ["64:ff9b::a07:1", "2002:a07:1::1"]

# The inner namespace's. No node advertises the second.
NODE = "11.0.0.2"
NODE_SPARE = "11.0.0.3"


def run(line: str) -> None:
    subprocess.run(line.split(), check=True)


def replace_file(path: str, text: str, home: Path) -> None:
    """Hides a file of the machine, within this mount namespace."""
    own = home / Path(path).name
    own.write_text(text)

    target = Path(path).resolve()
    if target.is_relative_to("/run"):
        target.parent.mkdir(parents=True, exist_ok=True)
        target.touch()
    if target.exists():
        subprocess.run(["mount", "--bind", own, target], check=True)


def create(home: Path) -> None:
    links = subprocess.check_output(["ip", "-o", "link", "show", "up"], text=True)
    if os.getpid() != 1 or links:
        raise RuntimeError("these tests need namespaces of their own; run tests/egress/check")

    # This hides the sockets of the machine's resolvers, and keeps the inner namespace's name here.
    run("mount -t tmpfs none /run")
    replace_file("/etc/resolv.conf", f"nameserver {PUBLIC}\n", home)
    replace_file("/etc/nsswitch.conf", "hosts: files dns\n", home)
    replace_file("/etc/hosts", f"127.0.0.1 localhost {socket.gethostname()}\n", home)

    run("ip netns add inside")
    run("ip link add outer type veth peer name inner netns inside")
    for address in [PUBLIC, PEER, PEER_API]:
        run(f"ip address add {address}/24 dev outer")
    run(f"ip address add {PUBLIC_V6}/64 dev outer nodad")
    for address in ALL_PRIVATE + TRANSLATED:
        run(f"ip address add {address} dev lo")
    run("ip link set lo up")
    run("ip link set outer up")

    for address in [NODE, NODE_SPARE]:
        run(f"ip -n inside address add {address}/24 dev inner")
    run("ip -n inside address add 2003:7::2/64 dev inner nodad")
    run("ip -n inside link set lo up")
    run("ip -n inside link set inner up")
    run(f"ip -n inside route add default via {PUBLIC}")
    run(f"ip -n inside route add default via {PUBLIC_V6}")
