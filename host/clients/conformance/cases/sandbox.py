"""What only a hosted worker does: the node ends an instance that does not stop by itself."""

from ..api import expect
from ..table import hosted_case
from ..trial import Trial


@hosted_case
def stuck_task_loses_its_instance(t: Trial) -> None:
    t.worker(concurrency=1)
    stuck = t.start()
    stuck.do("hang")
    t.cancel(stuck.id)

    stuck.await_stop()
    t.complete(t.start(), attempts=None)


@hosted_case
def stuck_call_loses_its_instance(t: Trial) -> None:
    t.worker(concurrency=1)
    abandoned = t.call()
    stuck = t.job()
    stuck.do("hang")
    abandoned.close()

    stuck.await_stop()
    call = t.call()
    t.job().finish()
    expect(call.read(), b"done")
