"""Runs the programs of the manual's pages about the clients, against the cluster of the environment.

Usage: manual.py python|ts COMMAND...

The command gets each program as its last argument. The workers run throughout. Every other program
must succeed, and its output must have the text of each comment that starts with "prints".
"""

import os
import re
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

DOCS = Path(__file__).parents[2] / "docs"
PAGES = (
    "guides/handlers",
    "guides/running-handlers",
    "guides/clients",
    "reference/client-methods",
    "guides/client-testing",
    "guides/workflows",
    "guides/workflow-control",
    "guides/workflow-failures",
    "guides/replay",
    "guides/changing-workflows",
    "guides/typed-values",
    "guides/sessions",
    "guides/events",
    "guides/typescript-workflows",
    "guides/typescript-sessions",
)


def main(language: str, command: list[str], stack: ExitStack) -> None:
    env = os.environ | {"QUORATE_NAMESPACE": f"manual-{language}"}
    text = "".join((DOCS / f"{page}.md").read_text() for page in PAGES)
    programs: list[str] = re.findall(rf"```{language}\n(.*?)```", text, re.DOTALL)
    assert programs, f"the manual has no program in {language}"
    for program in programs:
        if not program.endswith(("worker.run()\n", "worker.run();\n")):
            output = subprocess.check_output([*command, program], env=env, text=True, timeout=300)
            for expected in re.findall(r"(?:#|//) prints (.*)", program):
                assert expected in output, f"{program}\nprinted {output!r}"
            continue
        worker = stack.enter_context(subprocess.Popen([*command, program], env=env))
        stack.callback(worker.kill)
        if re.search(r"job\.(step|result)\(|worker\.session\(", program):
            continue  # a workflow or session serves only tasks, and those wait for the worker
        [capability] = re.findall(r'worker\.task\("(\w+)"', program)
        call = ["quorate", "call", capability, "--input", "3", "--timeout", "120"]
        subprocess.run(call, env=env, stdout=subprocess.DEVNULL, check=True)
    print(f"ran the manual's {len(programs)} programs in {language}")


if __name__ == "__main__":
    with ExitStack() as cleanup:
        main(sys.argv[1], sys.argv[2:], cleanup)
