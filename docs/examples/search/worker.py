"""The worker of docs/start/tutorial.md. It indexes a folder of documents, and answers searches."""

import json
import operator
from datetime import timedelta
from pathlib import Path
from tempfile import NamedTemporaryFile
from typing import Any

from embedding import embed

from quorate import Job, Worker

worker = Worker(concurrency=2)


@worker.task("index")
async def index(job: Job) -> str:
    request = job.json()
    documents = await job.step("split", split, request["folder"])
    parts = [job.spawn(f"embed/{it['name']}", "embed", it) for it in documents]
    rows = [row for result in await job.all(parts) for row in result.json()]
    approval = await job.signal("approval", timeout=timedelta(days=1))
    if approval is None or approval.text != "yes":
        return "not approved"
    await job.step("write", write, request["index"], rows)
    return f"indexed {len(rows)} passages of {len(documents)} documents"


@worker.task("embed")
def embed_document(job: Job) -> list[dict[str, Any]]:
    name, passages = job.json()["name"], job.json()["passages"]
    rows: list[dict[str, Any]] = []
    for passage in passages:
        job.progress(len(rows) / len(passages), name)
        rows.append({"document": name, "passage": passage, "vector": embed(passage)})
    return rows


@worker.task("search")
def search(job: Job) -> str:
    request = job.json()
    query = embed(request["query"])
    rows = json.loads(Path(request["index"]).read_text())
    best = max(rows, key=lambda row: sum(map(operator.mul, query, row["vector"])))
    return f"{best['document']}: {best['passage']}\n"


def split(folder: str) -> list[dict[str, Any]]:
    """Cuts each text or Markdown file of a folder into paragraphs."""
    documents = []
    for file in sorted(Path(folder).iterdir()):
        if file.suffix in (".txt", ".md"):
            paragraphs = [" ".join(it.split()) for it in file.read_text().split("\n\n")]
            documents.append({"name": file.name, "passages": [it for it in paragraphs if it]})
    return documents


def write(path: str, rows: list[dict[str, Any]]) -> None:
    """Replaces the index atomically, so that a search never reads half of it."""
    with NamedTemporaryFile("w", dir=Path(path).parent, delete=False) as draft:
        json.dump(rows, draft)
    Path(draft.name).replace(path)


if __name__ == "__main__":
    worker.run()
