"""The text and the JSON in which `leto recover` shows a plan."""

import shlex
from collections.abc import Mapping, Sequence
from typing import assert_never

from leto.archive.histories import Medium
from leto.kv.sharding.slots import format_slot_range
from leto.lineage import format_ends
from leto_adapters.archive.folders import format_time
from leto_adapters.recovery.inventory import join_names
from leto_adapters.recovery.plan import (
    Candidate,
    Connect,
    Copy,
    Force,
    Place,
    Plan,
    Rebuild,
    RepairOrder,
    ResumeSwap,
    SetAside,
    Start,
    Step,
    Stop,
    Wait,
    is_manual,
)
from leto_adapters.recovery.swap import NEW_PARTIAL
from leto_adapters.restoring.reports import describe_size


def describe_step(step: Step) -> str:
    """Return a sentence that says what a step does."""
    match step:
        case ResumeSwap():
            return f"Finish moving the files in {step.directory}"
        case Force():
            return (
                f"Let {step.survivor.name} continue without {join_names(step.lost_names)}"
                " (RAFT RECOVER)"
            )
        case Stop():
            return f"Stop {step.place.name}"
        case Copy():
            return f"Copy the data directory of {step.place.name} to this host"
        case Rebuild():
            return f"Set the files of {step.place.name} aside, and create new ones (leto {step.order.command})"
        case Start(join_address=""):
            return f"Start {step.place.name}"
        case Start() if step.place.is_embedded:
            return f"Start {step.place.name}, with {step.join_address} in join= or peers="
        case Start():
            return f"Start {step.place.name}, with {step.join_address} or another node of its shard first in -join"
        case Connect(other_address=""):
            return f"Let {step.leader.name} serve its slots (RAFT SERVE)"
        case Connect():
            return f"Connect {step.leader.name} to the shard at {step.other_address} (RAFT MEET)"
        case SetAside():
            return f"Set the old files of {step.place.name} aside"
        case Wait():
            return f"Wait until {step.event}"
        case _:
            assert_never(step)


def describe_pending(steps: Sequence[Stop | Start]) -> str:
    """Return a sentence that says for which stops and starts the command is waiting."""
    parts = [
        f"{verb} {join_names(names)}"
        for verb, kind in (("stop", Stop), ("start", Start))
        if (names := [step.place.name for step in steps if isinstance(step, kind)])
    ]
    return f"Waiting for you to {', and to '.join(parts)}."


def shell_commands(step: Step) -> list[list[str]]:
    """Return the commands with which the operator performs a manual step."""
    match step:
        case Stop() | Start() if step.place.is_embedded:
            return []
        case Stop():
            return [["systemctl", "stop", "leto"]]
        case Start():
            return [["systemctl", "start", "leto"]]
        case Copy(place=place):
            return [["scp", "-rp", f"{place.host}:{place.directory}", step.target]]
        case SetAside(place=place):
            return [["leto", "recover", "--set-aside", place.directory]]
        case Rebuild(place=place):
            rebuilt = f"{place.directory}/{NEW_PARTIAL}"
            return [
                ["rm", "-rf", rebuilt],  # an interrupted attempt may have left another state there
                [
                    "leto",
                    step.order.command,
                    *_rebuild_arguments(step),
                    "-raftdir",
                    rebuilt,
                    "-id",
                    place.name,
                ],
                ["leto", "recover", "--set-aside", place.directory, "--replace-with", rebuilt],
            ]
        case _:
            return []


def _rebuild_arguments(step: Rebuild) -> list[str]:
    """Return the arguments with which another host creates exactly the planned state."""
    order, flags = step.order, ["--replaces", format_ends(step.replaced)] if step.replaced else []
    if isinstance(order, RepairOrder):
        return [*order.paths, "--accept-loss", *flags]
    paths = [step.own_folder] if step.own_folder else list(order.paths)
    if order.state.source.medium is not Medium.BACKUP:
        flags += ["--before-index", str(order.state.index + 1)]
    if step.own_folder and order.state.source.cutoff_index is not None:
        flags += ["--replaces-log", step.place.directory]  # it has grown until the stop
    if order.slots is not None:
        flags += ["--slots", format_slot_range(order.slots)]
    return paths + flags


def _where(step: Step) -> str | None:
    """Return the host on which a step's commands run, or None for this host."""
    if isinstance(step, Stop | Start | SetAside | Rebuild) and not step.place.is_local:
        return step.place.host
    return None


def format_plan(plan: Plan) -> list[str]:
    """Return the lines that show a whole plan."""
    lines = _format_section("Problems", plan.problems)
    if plan.steps:
        lines += ["Plan:"]
        lines += [f"  {n}. {describe_step(step)}." for n, step in enumerate(plan.steps, 1)]
        lines += _format_section("Restored data", plan.previews)
        lines += _format_section("Losses", plan.losses or ["none that this plan causes"])
    lines += _format_section("Notes", plan.notes)
    lines += _format_section("Histories", [candidate.text for candidate in plan.candidates])
    return lines + _format_section("Needed", plan.needs)


def _format_section(title: str, items: Sequence[str]) -> list[str]:
    return [f"{title}:", *[f"  - {item}" for item in items]] if items else []


def format_instructions(steps: Sequence[Step]) -> list[str]:
    """Return the lines that tell the operator how to perform manual steps."""
    lines: list[str] = []
    for step in steps:
        host = _where(step)
        lines.append(f"  {describe_step(step)}. On {host or 'this host'}:")
        if host is not None and isinstance(step, Rebuild) and not step.own_folder:
            lines.append("    # first copy the files that the command reads, unless they are there")
        if isinstance(step, Stop) and step.place.is_embedded:
            lines.append("    # stop all processes of your program")
        if isinstance(step, Start) and step.place.is_embedded:
            lines.append("    # start your program")
        lines += [f"    {shlex.join(command)}" for command in shell_commands(step)]
    return lines


def plan_to_json(plan: Plan) -> Mapping[str, object]:
    """Convert a plan to JSON data."""
    return {
        "problems": plan.problems,
        "steps": [step_to_json(step) for step in plan.steps],
        "losses": plan.losses,
        "notes": plan.notes,
        "needs": plan.needs,
        "must_be_stopped": plan.excluded_names,
        "restored_data": plan.previews,
        "histories": [_candidate_to_json(candidate) for candidate in plan.candidates],
    }


def _candidate_to_json(candidate: Candidate) -> Mapping[str, object]:
    history = candidate.history
    write = history.last_write
    return {
        "id": history.names[0],
        "cluster_id": f"{history.cluster_id:016x}",
        "nodes": sorted(history.node_names),
        "locations": [copy.location for copy in history.copies if copy.location],
        "last_write_index": write.entry_index,
        "last_write_time": format_time(write.unix_ms) if write.unix_ms else None,
        "size": describe_size(history),
        "text": candidate.text,
    }


def step_to_json(step: Step) -> Mapping[str, object]:
    """Convert a step to JSON data. Only a manual step has commands."""
    place = getattr(step, "place", None)
    return {
        "action": type(step).__name__.lower(),
        "node": place.name if isinstance(place, Place) else None,
        "text": describe_step(step),
        "manual": is_manual(step),
        "host": _where(step),
        "commands": shell_commands(step) if is_manual(step) else [],
    }
