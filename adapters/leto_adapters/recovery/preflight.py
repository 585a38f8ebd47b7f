"""The checks of a plan's later steps, made while the nodes that it will stop are still running.

What would certainly fail takes the plan's steps away. What may fail is a note, because this host
sees neither the files of other machines, nor settings that were edited after a node's start.
`previews` checks the restored data itself.
"""

import os
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from leto.server.addresses import parse_address
from leto_adapters.recovery.observations import Observations, Shard
from leto_adapters.recovery.plan import Phase, Plan, Rebuild, RestoreOrder, SetAside, Stop

_RISK_BY_CONDITION: Final = {
    "reload_failed": "would not start again: first correct its certificates or secrets",
    "disk_full": "has no space for new files beside its old ones: first free some",
    "directory_deleted": "has its data only in memory: first run leto backup --address {address}"
    " --local FILE",
}


def check_later_steps(plan: Plan, observations: Observations) -> Plan:
    """Return a plan that stops nodes with notes on its risks, or a refusal if it cannot work."""
    if not any(isinstance(step, Stop) and step.phase is Phase.STOP for step in plan.steps):
        return plan
    if obstacles := tuple(_find_obstacles(plan, observations)):
        return Plan(
            problems=plan.problems, needs=plan.needs + obstacles, shards=observations.remembered
        )
    notes = list(_check_sources(plan))
    for shard in [shard for shard in plan.shards if shard.rebuild]:
        notes += [*_check_health(shard, observations), *_check_joins(shard, plan, observations)]
    return plan + Plan(notes=tuple(notes))


def _find_obstacles(plan: Plan, observations: Observations) -> Iterator[str]:
    for step in plan.steps:
        if not isinstance(step, Rebuild | SetAside):
            continue
        place = step.place
        if place.is_local and not _can_write(Path(place.directory)):
            yield (
                f"the files in {place.directory} cannot be replaced: run this command as root or as"
                f" the user of {place.name}, with that directory writable"
            )
        running = observations.running_named(place.name)
        if running is not None and "reload_failed" in running.conditions:
            yield f"{place.name} {_RISK_BY_CONDITION['reload_failed']}; leto status has the error"


def _can_write(directory: Path) -> bool:
    existing = next(path for path in (directory, *directory.parents) if path.exists())
    return os.access(existing, os.R_OK | os.W_OK | os.X_OK)


def _check_sources(plan: Plan) -> Iterator[str]:
    """Name the files that another machine needs, since copying them prolongs the outage."""
    for step in plan.steps:
        if not (isinstance(step, Rebuild) and isinstance(step.order, RestoreOrder)):
            continue
        if not (step.place.is_local or step.own_folder):
            yield (
                f"{step.place.name} will need {' and '.join(step.order.paths)} on {step.place.host}."
                " Unless that machine has those files, copy them there before you stop a node"
            )


def _check_health(shard: Shard, observations: Observations) -> Iterator[str]:
    for node in filter(None, map(observations.running_named, shard.names)):
        for name, risk in _RISK_BY_CONDITION.items():
            if name in node.conditions:
                yield f"{node.name} {risk.format(address=node.address)}"


def _check_joins(shard: Shard, plan: Plan, observations: Observations) -> Iterator[str]:
    """Name the nodes that would not find the shard's first node once their files are set aside."""
    rebuilt_names = {step.place.name for step in plan.steps if isinstance(step, Rebuild)}
    first = next((node for node in shard.nodes if node.name in rebuilt_names), None)
    if first is None or not first.address:
        return
    option = "join= or peers=" if observations.is_embedded else "-join"
    for node in filter(None, map(observations.running_named, shard.names)):
        targets = node.join_addresses
        if targets is None or node.name == first.name:
            continue
        if not any(
            each in {first.address, first.address_for_peers} or _has_name(each) for each in targets
        ):
            yield (
                f"{node.name} has started without {first.address_for_peers} in {option}. Unless you"
                f" have done so since, put that address first, so that it will find {first.name}"
            )


def _has_name(text: str) -> bool:
    """Return whether an address has a host name, which may stand for any node."""
    address = parse_address(text)
    return address is not None and address.is_hostname
