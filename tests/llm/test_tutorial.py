"""Runs the commands of docs/start/llm-routing.md, with real model servers."""

import re
import shlex
import shutil
import unittest
from contextlib import ExitStack
from pathlib import Path

from with_cluster import reserve_addresses

from processes import ProcessTest

ROOT = Path(__file__).resolve().parents[2]
PAGE = (ROOT / "docs/start/llm-routing.md").read_text()
# Seconds for all commands, which download llama.cpp and the model.
TIMEOUT = 1800
SEPARATOR = "== end of block"


def blocks(page: str, language: str) -> list[str]:
    return re.findall(rf'```{language}(?: title="[^"]+")?\n(.*?)```', page, re.DOTALL)


def servers(output: str) -> list[str]:
    """The server of each whole reply that chat.py has printed."""
    return re.findall(r"\[(cheap|costly), (?:stop|length)\]$", output, re.MULTILINE)


class Tutorial(ProcessTest):
    def run_page(self) -> dict[str, str]:
        """Runs the blocks in one shell, with free ports. Returns each block with its output."""
        addresses = reserve_addresses(5, self.enterContext(ExitStack()))
        ports = [address.rpartition(":")[2] for address in addresses]
        # The cluster's nodes take three consecutive ports.
        ours = {"7400": ports[0], "8001": ports[3], "8002": ports[4]}
        ours["/tmp/llm"] = str(self.folder / "llm")
        page = re.sub("|".join(ours), lambda match: ours[match[0]], PAGE)
        first, *others = blocks(page, "sh")

        # The first line of output appears once the cluster is ready and its context is saved.
        self.first_line("dev", self.start("dev", *shlex.split(first), "--output", "json"))

        script = f"echo '{SEPARATOR}'\n".join([f"cd {shlex.quote(str(ROOT))}\n", *others])
        shell = self.start("shell", "bash", "-e", "-c", script)
        output, _ = shell.communicate(timeout=TIMEOUT)
        self.assertEqual(shell.returncode, 0, f"{output}\n{self.log('shell')}")
        return dict(zip(others, output.split(SEPARATOR)[1:], strict=True))

    def test_commands_do_what_the_page_says(self) -> None:
        self.assertTrue(shutil.which("micromamba"), "install micromamba, which the tutorial uses")
        transcript = self.run_page()

        def output_of(command: str) -> str:
            [output] = [output for block, output in transcript.items() if command in block]
            return output

        self.assertIn("Paris", output_of("France"))

        shadow = output_of("--shadow")
        self.assertEqual(len(servers(shadow)), 4)
        # The columns are the choices, those that differed, the traps and the routed calls.
        self.assertRegex(shadow, r"thrifty +[1-4] +[0-4] +0 +0 ")
        self.assertRegex(shadow, "cheap +price=1 .*queue=0")

        swap = re.search("At the swap: (.+)\nIn the end: (.+)", output_of("promote"), re.DOTALL)
        assert swap, output_of("promote")
        self.assertEqual(servers(swap[1]), [], "the reply must still be streaming at the swap")
        self.assertTrue(swap[2].startswith(swap[1]))
        self.assertRegex(swap[2], r", length\]\n$")

        self.assertEqual(servers(output_of("Spain")), ["cheap"] * 3)
        self.assertEqual(servers(output_of("Norway")), ["costly"])
        self.assertIn("inherited", output_of("rollback"))


class QuotedCode(unittest.TestCase):
    def check(self, page: str, language: str, source: str) -> None:
        [block] = blocks(page, language)
        self.assertIn(block, (ROOT / source).read_text())

    def test_tutorial_quotes_its_examples(self) -> None:
        self.check(PAGE, "python", "docs/examples/llm/chat.py")
        self.check(PAGE, "rust", "docs/examples/llm/thrifty.rs")

    def test_readme_quotes_a_tested_policy(self) -> None:
        readme = (ROOT / "README.md").read_text()
        self.check(readme, "rust", "plugins/examples/cheapest/rust/src/lib.rs")

    def test_policy_guides_quote_tested_policies(self) -> None:
        folders = [ROOT / "plugins" / name for name in ("examples", "templates", "zone")]
        files = [file for folder in folders for file in folder.rglob("*")]
        sources = [file.read_text() for file in files if file.suffix in {".rs", ".js"}]

        for name in ("model-routing", "writing-policies"):
            page = (ROOT / f"docs/guides/{name}.md").read_text()
            for block in blocks(page, "rust") + blocks(page, "js"):
                # No example project has this policy.
                if '"sticky"' not in block:
                    self.assertTrue(any(block in source for source in sources), f"{name}: {block}")
