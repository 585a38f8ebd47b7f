"""What a node did and why: records of a stable shape, documented one by one."""

import re
from typing import get_args

import attrs

from leto.raft.traces.cluster import ClusterStep
from leto.raft.traces.elections import ElectionStep
from leto.raft.traces.log import LogStep
from leto.raft.traces.reads import ReadStep
from leto.raft.traces.reasons import Reason
from leto.raft.traces.record import Record
from leto.raft.traces.snapshots import SnapshotStep
from tests.support.pages import assert_generated

SUBJECTS = {
    "Elections": ElectionStep,
    "The log": LogStep,
    "Reads and leases": ReadStep,
    "Snapshots": SnapshotStep,
    "The cluster": ClusterStep,
}


def row(record):
    step = re.sub(r"(?<!^)(?=[A-Z])", "_", record.__name__).lower()
    fields = ", ".join(f"`{field.name}`" for field in attrs.fields(record))
    return f"| `{step}` | {fields} | {record.__doc__} |"


def tables():
    """The generated part of the page."""
    lines = []
    for subject, steps in SUBJECTS.items():
        lines += [f"## {subject}", "", "| Step | Fields | Meaning |", "|---|---|---|"]
        lines += [*map(row, get_args(steps)), ""]
    lines += ["## Reasons", "", "| Reason | Meaning |", "|---|---|"]
    lines += [f"| `{reason.name.lower()}` | {reason.value} |" for reason in Reason]
    return "\n".join(lines)


def test_the_page_has_every_record_with_its_fields(request):
    assert_generated(request, "reference/trace-records.md", tables())


def test_the_page_has_a_table_for_every_kind_of_record():
    assert set(get_args(Record)) == {
        kind for steps in SUBJECTS.values() for kind in get_args(steps)
    }
