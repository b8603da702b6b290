"""Chooses the events of a run and their order. To add an event, list it in `_round`.

Incidents take long and leave the servers alone, so they run beside the operator's events.
"""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from functools import partial
from random import Random

from .applications import Applications
from .applications.streams import MODEL
from .cluster import Server
from .events import burst, credentials, outage, policies, releases, servers, storage
from .fleets import Proxy
from .site import Site

Event = tuple[str, Callable[[], Awaitable[None]]]

# A run has one round for each such period, and at least one.
_ROUND_SECONDS = 200


@dataclass(frozen=True)
class Plan:
    events: list[Event]
    # Each series runs in order, beside the others.
    incidents: list[list[Event]]

    @property
    def count(self) -> int:
        return len(self.events) + sum(map(len, self.incidents))


def plan(site: Site, applications: Applications) -> Plan:
    options = site.options

    def selected(events: list[Event]) -> list[Event]:
        if not options.only:
            return events
        return [(name, run) for name, run in events if any(text in name for text in options.only)]

    if options.rolling:
        return Plan(selected(_rolling_restart(site, applications)), [])

    random = Random(options.seed)
    rounds = max(1, round(options.seconds / _ROUND_SECONDS))
    balancers = random.sample(policies.BALANCERS, len(policies.BALANCERS))
    events = []
    for index in range(rounds):
        events += _round(site, applications, random, balancers[index % len(balancers)])

    outages: list[Event] = [
        ("a model outage", partial(outage.model_outage, site, applications.chat))
    ]
    deploys = [event for _ in range(rounds) for event in _releases(site, applications, random)]
    return Plan(selected(events), [selected(outages * rounds), selected(deploys)])


def _releases(site: Site, applications: Applications, random: Random) -> list[Event]:
    claims = applications.claims
    rolls_back = random.random() < 0.5
    repair = "rollback" if rolls_back else "fix"

    events: list[Event] = [
        ("two versions", partial(releases.run_two_versions, site, claims)),
        (
            f"a bad deploy and its {repair}",
            partial(releases.deploy_broken, site, claims, rolls_back),
        ),
    ]
    random.shuffle(events)
    return events


def _round(site: Site, applications: Applications, random: Random, balancer: str) -> list[Event]:
    """Returns every kind of event, in a random order."""
    restarted = random.choice(site.cluster.servers)
    replaced = random.choice(site.cluster.servers)
    replicas = random.choice([1, 3, 4])
    ask_each_model = applications.streams.ask_each_model

    events: list[Event] = [
        (f"restart {restarted.name}", partial(servers.restart, site, restarted)),
        (f"replace {replaced.name}", partial(servers.replace, site, replaced)),
        (f"swap the policy for {balancer}", partial(policies.swap, site, balancer)),
        ("a policy throws", partial(policies.throw, site, MODEL, ask_each_model)),
        (f"apply replicas = {replicas}", partial(applications.hosted_orders.apply, replicas)),
        ("back up", partial(storage.back_up, site, applications)),
        ("compact", partial(storage.compact, site, applications)),
        ("rotate the token", partial(credentials.rotate_token, site)),
        ("rotate the secret", partial(credentials.rotate_secret, site)),
        ("burst", partial(burst.burst, site)),
        *((f"restart {proxy.name}", proxy.restart) for proxy in applications.streams.proxies),
        *_drains(site),
        *_deploys(applications),
    ]
    random.shuffle(events)

    # The events between these two meet a fleet of two replicas.
    fleet = random.choice(applications.fleets)
    up, down = sorted(random.sample(range(len(events)), 2))
    events.insert(down, (f"scale down {fleet.name}", fleet.scale_down))
    events.insert(up, (f"scale up {fleet.name}", fleet.scale_up))
    return events


def _rolling_restart(site: Site, applications: Applications) -> list[Event]:
    """Restarts the servers by SIGTERM alone and, at the end, again after `node drain`."""

    async def restart_server(server: Server) -> None:
        await site.waits.until("a stream to interrupt", lambda: site.balancer.running[server.name])
        await servers.restart(site, server)

    async def restart_proxy(proxy: Proxy) -> None:
        running = site.model.running
        await site.waits.until("a stream to interrupt", lambda: running[proxy.upstream, MODEL])
        await proxy.restart()

    proxies = applications.streams.proxies
    return [
        *((f"restart {it.name}", partial(restart_server, it)) for it in site.cluster.servers),
        *((f"restart {it.name}", partial(restart_proxy, it)) for it in proxies),
        *_deploys(applications),
        *_drains(site),
    ]


def _drains(site: Site) -> list[Event]:
    return [
        (f"drain and restart {server.name}", partial(servers.drain_and_restart, site, server))
        for server in site.cluster.servers
    ]


def _deploys(applications: Applications) -> list[Event]:
    return [
        *((f"deploy {fleet.name}", fleet.deploy) for fleet in applications.fleets),
        ("deploy from source", applications.source_orders.deploy),
    ]
