"""Progress and streamed output, as each language's client reads them. A handler hosts the client."""

from ..api import Json, expect
from ..faults import answer, page
from ..proxy import Proxy
from ..table import case
from ..trial import Job, Trial

END = {"end": None}


def start_reader(t: Trial) -> tuple[Job, Proxy]:
    """Returns a handler, and a proxy for its client that the worker does not use."""
    proxy = t.second_proxy()
    t.worker()
    return t.start(), proxy


def assert_error(end: Json, *words: str) -> None:
    assert end.get("end") and all(word in end["end"] for word in words), f"not {words}: {end}"


@case(each_style=True)
def stream_yields_each_chunk_as_it_arrives(t: Trial) -> None:
    reader, proxy = start_reader(t)
    reader.send("stream", [proxy.urls[0], "generator", 100])
    job = t.job()
    job.emit("one")
    expect(reader.receive(), {"text": "one"})
    job.finish("two")
    expect([reader.receive(), reader.receive()], [{"text": "two"}, END])


@case(each_style=True, rust="the client yields bytes, and decodes no text")
def character_may_span_chunks(t: Trial) -> None:
    reader, proxy = start_reader(t)

    def split_character(job: Job) -> None:
        job.do("yield", ["bytes", [*b"a", 0xC3]])
        expect(reader.receive()["text"], "a")
        job.send("return", ["bytes", [0xA9]])
        expect([reader.receive()["text"], reader.receive()], ["é", END])

    reader.send("stream", [proxy.urls[0], "generator", 100])
    split_character(t.job())
    job = t.start("generator")
    reader.send("follow", [proxy.urls[0], job.id])
    split_character(job)


@case(each_style=True, rust="the client yields bytes, and decodes no text")
def invalid_utf8_is_replaced(t: Trial) -> None:
    reader, proxy = start_reader(t)
    reader.send("stream", [proxy.urls[0], "generator", 100])
    job = t.job()
    job.do("yield", ["bytes", [*b"a", 0xFF, *b"b"]])
    expect(reader.receive(), {"text": "a\ufffdb"})
    job.send("return", ["bytes", [0xC3]])
    expect([reader.receive(), reader.receive()], [{"text": "\ufffd"}, END])


@case(each_style=True)
def cut_stream_never_looks_complete(t: Trial) -> None:
    reader, proxy = start_reader(t)
    proxy.rewords = False
    for cause, words in (("handler", ["boom"]), ("network", [])):
        reader.send("stream", [proxy.urls[0], "generator", 100])
        job = t.job()
        job.emit("one")
        expect(reader.receive(), {"text": "one"})
        if cause == "handler":
            job.send("raise", ["error", "boom"])
        else:
            proxy.cut()
        assert_error(reader.receive(), *words)


@case(each_style=True)
def leaving_a_stream_cancels_the_call(t: Trial) -> None:
    reader, proxy = start_reader(t)
    reader.send("stream", [proxy.urls[0], "generator", 1])
    job = t.job()
    job.send("yield", ["text", "one"])
    job.send("await-cancel")
    expect([reader.receive(), reader.receive()], [{"text": "one"}, END])
    job.await_stop()


@case(each_style=True)
def follow_resumes_without_gap_or_repeat(t: Trial) -> None:
    reader, proxy = start_reader(t)
    job = t.start("generator", retry={"backoff_ms": 10})
    reader.send("follow-restarts", [",".join(proxy.urls), job.id])
    job.emit("one")
    expect(reader.receive(), {"text": "one", "attempt": 1, "offset": 0})
    proxy.inject("follow", [page(404), page(200), page(502)])
    proxy.cut()
    job.emit("two")
    expect(reader.receive(), {"text": "two", "attempt": 1, "offset": 3})
    job.send("raise", ["error", "boom"])
    job = t.job(job.id)
    job.emit("again")
    expect(reader.receive(), {"text": "again", "attempt": 2, "offset": 0})
    job.finish("end")
    expect([reader.receive(), reader.receive()], [{"text": "end", "attempt": 2, "offset": 5}, END])

    late = reader.do("follow", [proxy.urls[0], job.id])
    expect([late, reader.receive()], [{"text": "againend", "attempt": 2, "offset": 0}, END])


@case(each_style=True)
def follow_fails_when_the_output_starts_over(t: Trial) -> None:
    reader, proxy = start_reader(t)
    job = t.start("generator", retry={"backoff_ms": 10})
    reader.send("follow", [proxy.urls[0], job.id])
    job.emit("one")
    expect(reader.receive()["text"], "one")

    job.send("raise", ["error", "boom"])
    t.job(job.id).emit("one")
    assert_error(reader.receive())


@case()
def follow_fails_with_the_task(t: Trial) -> None:
    reader, proxy = start_reader(t)
    job = t.start("generator")
    reader.send("follow", [proxy.urls[0], job.id])
    job.send("raise", ["permanent", "bad input"])
    assert_error(reader.receive(), "bad input")


@case(each_style=True)
def progress_is_read_through_a_faulty_proxy(t: Trial) -> None:
    reader, proxy = start_reader(t)
    read = [",".join(proxy.urls), reader.id, t.timeout]
    expect(reader.do("read-progress", read), END)
    reader.do("progress", [0.25, "a quarter"])
    t.until("the progress", lambda: t.progress(reader.id))
    proxy.inject("read-progress", [page(404), page(200), answer(200, "[]", "application/json")])
    expect(reader.do("read-progress", read), {"done": 0.25, "note": "a quarter"})
    expect(reader.receive(), END)


@case()
def error_shows_the_status_and_the_body(t: Trial) -> None:
    reader, proxy = start_reader(t)
    proxy.rule = lambda _: page(403)
    assert_error(reader.do("read-progress", [proxy.urls[0], reader.id, 5]), "403", "Proxy page")
    assert len(proxy.history) > 1, "the client did not retry"
