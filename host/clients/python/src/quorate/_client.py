"""The asyncio client."""

from ._agents import Agents
from ._calls import Calls
from ._gossip import Gossip
from ._keys import Keys
from ._queues import Queues
from ._quotas import Quotas
from ._schedules import Schedules
from ._sessions import Sessions
from ._swarms import Swarms
from ._tasks import Tasks
from ._workflows import Workflows


class AsyncClient(
    Sessions, Tasks, Workflows, Queues, Quotas, Schedules, Calls, Agents, Swarms, Keys, Gossip
):
    """A connection to a cluster that fails over between its nodes.

    A duration is a number of seconds, a `timedelta` or text such as `"1h30m"`, and a time is a
    `datetime`. An input or value is bytes, text, or anything else that `json.dumps` accepts.

    Use `async for` directly on `tasks`, `sessions`, `stream`, `follow` and `events`. Await a watch
    first: it has begun when that returns.
    """
