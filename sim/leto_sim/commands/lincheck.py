"""`leto-sim lincheck`: check whether the history in a file is linearizable.

The exit code is 0 if it is, 1 if it is not, 2 if the file cannot be read, and 3 if the search
exhausted its budget. See `docs/reference/history-format.md` for the formats.
"""

import json
import sys
from argparse import ArgumentParser, Namespace
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from leto_sim.commands import CommandLineError
from leto_sim.commands.arguments import add_count_flag, describe_os_error
from leto_sim.lincheck.append import Transaction, find_anomaly
from leto_sim.lincheck.files import MODELS, read_file, read_transactions
from leto_sim.lincheck.history import HistoryError, write_history
from leto_sim.lincheck.model import Verdict
from leto_sim.lincheck.search import DEFAULT_STEP_BUDGET, check_history
from leto_sim.lincheck.witness import Witness, find_witness, timeline
from leto_sim.reports.text import pluralize

VERDICTS: Final = {  # the printed name and the exit code of each verdict
    Verdict.LINEARIZABLE: ("linearizable", 0),
    Verdict.ILLEGAL: ("not linearizable", 1),
    Verdict.UNKNOWN: ("unknown", 3),
}


def add_flags(parser: ArgumentParser) -> None:
    """Add the flags of `leto-sim lincheck` to its parser."""
    parser.add_argument(
        "file", metavar="FILE", help="JSON, EDN, CSV or a log from Jepsen; - for standard input"
    )
    parser.add_argument(
        "--model",
        metavar="MODEL",
        help=f"{', '.join(MODELS)}, or your own as module:Model (by default the content of the file decides)",
    )
    parser.add_argument(
        "--initial",
        metavar="VALUE",
        help="the initial value of each key (by default no key exists)",
    )
    add_count_flag(
        parser, "--budget", "give up after this many steps", DEFAULT_STEP_BUDGET, "STEPS"
    )
    parser.add_argument("--json", action="store_true", help="print a JSON object")


def run(arguments: Namespace) -> int:
    """Read and check the history, print the verdict, and return the exit code.

    If the history is not linearizable, also print a witness: a small subset of its operations that
    shows the violation. `explained` is the longest valid order within the witness.
    """
    file = arguments.file
    sys.path.insert(0, "")  # a custom model may be in the working directory
    try:
        file_content = sys.stdin.buffer.read() if file == "-" else Path(file).read_bytes()
        if transactions := () if arguments.model else read_transactions(file_content):
            return _check_transactions(transactions, as_json=arguments.json)
        history_file = read_file(file_content, arguments.model, arguments.initial)
    except OSError as error:
        raise CommandLineError(describe_os_error(error)) from error
    except HistoryError as error:
        raise CommandLineError(f"{file}, {error}") from error
    encoding, history, model = history_file.dialect, history_file.operations, history_file.model
    finding = check_history(history, model, arguments.budget)
    verdict, exit_code = VERDICTS[finding.verdict]
    is_illegal = finding.verdict is Verdict.ILLEGAL
    witness = find_witness(finding.operations, model) if is_illegal else Witness((), (), 0)
    key_count = len({operation.key for operation in history})
    if arguments.json:
        witness_operations = witness.operations
        report = {
            "verdict": verdict,
            "model": encoding.name,
            "operations": len(history),
            "keys": key_count,
            "steps": finding.steps,
            "key": str(finding.key) if exit_code else None,
            "witness": [json.loads(line) for line in write_history(witness_operations, encoding)][
                1:
            ]
            or None,
            "explained": [
                witness_operations.index(explained_operation)
                for explained_operation in witness.explained
            ]
            if witness_operations
            else None,
        }
        print(json.dumps(report))
        return exit_code
    size_text = f"{pluralize(len(history), 'operation')} on {pluralize(key_count, 'key')}"
    if is_illegal:
        key_text = "" if finding.key == "" else f"on key {finding.key} "
        print(f"NOT LINEARIZABLE: {size_text}; {key_text}these operations have no valid order:\n")
        print("\n".join(timeline(witness, encoding)))
        print(f"\n{pluralize(witness.left_out, 'operation')} on this key omitted.")
        print(
            "The numbers show the longest valid order. A dash marks the operations that do not"
            " fit it."
        )
    elif exit_code:
        print(
            f"UNKNOWN: {size_text}; the search gave up on key {finding.key} after {finding.steps} steps"
        )
    else:
        print(f"linearizable: {size_text}, {finding.steps} steps")
    return exit_code


def _check_transactions(history: Sequence[Transaction], *, as_json: bool) -> int:
    """Check a list-append history for strict serializability; print it, return the exit code."""
    anomaly = find_anomaly(history)
    if as_json:
        report = {
            "verdict": "strictly serializable" if anomaly is None else "not strictly serializable",
            "model": "list-append",
            "operations": len(history),
            "anomaly": anomaly and anomaly.description,
            "witness": anomaly and anomaly.lines(),
        }
        print(json.dumps(report))
    elif anomaly is None:
        print(f"strictly serializable: {pluralize(len(history), 'transaction')}")
    else:
        size = pluralize(len(history), "transaction")
        print(f"NOT STRICTLY SERIALIZABLE: {size}; {anomaly.description}:\n")
        print("\n".join(anomaly.lines()))
    return 0 if anomaly is None else 1
