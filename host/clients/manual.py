"""Runs the programs of the manual's pages about the clients, against the cluster of the environment.

Usage: manual.py python|ts COMMAND...

The command gets each program as its last argument. The workers run throughout. Every other program
must succeed, and its output must have the text of each comment that starts with "prints". Every
handler must have run by the end, so a page with a workflow or a session also needs its client.
"""

import json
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
# These need further packages or arguments. The tests of the council's guide, and the soak suites
# `examples`, `chat` and `hosted`, run their handlers.
OTHER_PAGES = (
    "guides/browsers",
    "guides/council",
    "guides/hosted-workers",
    "guides/langgraph",
    "guides/pydantic-ai",
    "start/tutorial",
)
HANDLER = re.compile(r'worker\.(?:task|session)\(\s*"([^"]+)"')
BLOCK = re.compile(r"^```(\w+)\n(.*?)^```", re.DOTALL | re.MULTILINE)


def check_no_handler_is_left_out() -> None:
    for path in DOCS.rglob("*.md"):
        page = str(path.relative_to(DOCS).with_suffix(""))
        for language, block in BLOCK.findall(path.read_text()):
            if language != "rust" and HANDLER.search(block) and page not in OTHER_PAGES:
                assert page in PAGES, f"{page} has a handler; add the page to PAGES"
                assert language in ("python", "ts"), f"mark the handler in {page} `python` or `ts`"


def has_run(capability: str, env: dict[str, str]) -> bool:
    line = ["quorate", "task", "ls", "--capability", capability, "-o", "jsonl", "--timeout", "120"]
    tasks = map(json.loads, subprocess.check_output(line, env=env).splitlines())
    # The handler that shows a compensation ends as cancelled.
    return any(task["state"] in ("completed", "cancelled") and task["attempts"] for task in tasks)


def main(language: str, command: list[str], stack: ExitStack) -> None:
    env = os.environ | {"QUORATE_NAMESPACE": f"manual-{language}"}
    text = "".join((DOCS / f"{page}.md").read_text() for page in PAGES)
    programs: list[str] = re.findall(rf"```{language}\n(.*?)```", text, re.DOTALL)
    assert programs, f"the manual has no program in {language}"
    check_no_handler_is_left_out()

    task_handlers: list[str] = []
    for program in programs:
        if not program.endswith(("worker.run()\n", "worker.run();\n")):
            output = subprocess.check_output([*command, program], env=env, text=True, timeout=300)
            for expected in re.findall(r"(?:#|//) prints (.*)", program):
                assert expected in output, f"{program}\nprinted {output!r}"
            continue
        worker = stack.enter_context(subprocess.Popen([*command, program], env=env))
        stack.callback(worker.kill)
        assert HANDLER.search(program), f"name the capability of each handler in:\n{program}"
        if re.search(r"job\.(step|result)\(|worker\.session\(", program):
            task_handlers += HANDLER.findall(program)
            continue  # a workflow or session serves only tasks, and those wait for the worker
        [capability] = HANDLER.findall(program)
        call = ["quorate", "call", capability, "--input", "3", "--timeout", "120"]
        subprocess.run(call, env=env, stdout=subprocess.DEVNULL, check=True)

    idle = [capability for capability in task_handlers if not has_run(capability, env)]
    assert not idle, f"no program of the manual has run these handlers to their end: {idle}"
    print(f"ran the manual's {len(programs)} programs in {language}")


if __name__ == "__main__":
    with ExitStack() as cleanup:
        main(sys.argv[1], sys.argv[2:], cleanup)
