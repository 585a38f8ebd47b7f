"""Files that people write or export: however they are damaged, the answer is one sentence."""

from contextlib import suppress
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from leto_adapters.startup.option_values import WrongOption
from leto_adapters.startup.options import read_file as read_settings
from leto_sim.lincheck.files import read_file, read_transactions
from leto_sim.lincheck.history import HistoryError
from leto_sim.lincheck.search import check_history
from leto_sim.scenario_files import InvalidScenarioFile, read_scenario

pytestmark = pytest.mark.smoke

SCENARIOS = Path(__file__).parent.parent / "scenarios"
EDN = """; a comment
{:type :invoke, :f :read, :value [1 nil], :process 0, :time 1}
{:type :ok, :f :read, :value [1 nil], :process 0, :time 2}
{:type :invoke, :f :cas, :value [1 [3 4]], :process "a b", :time 1.5M}
{:type :info, :f :cas, :value [1 [3 4]], :process "a b", :at #inst "x" :c \\newline :s #{1 2}}
#_{:x 1} ; end
"""
TRANSACTIONS = """{:type :invoke, :f :txn, :value [[:append 3 1] [:r 3 nil]], :process 0}
{:type :ok, :f :txn, :value [[:append 3 1] [:r 3 [1]]], :process 0}
"""
JSON = """{"format": "leto-history", "version": 1, "model": "register", "initial": 3}
{"client": "a", "op": "write", "key": "x", "args": [1], "invoked": 1, "returned": 2, "result": "OK"}
{"client": "a", "op": "read", "key": "x", "args": [], "invoked": 3.5, "returned": 4, "result": 1}
"""
EVENTS = '[{"type": "invoke", "f": "read", "value": null, "process": 0}]'
TABLE = """client,op,key,value,start,end
a,write,x,1,1,2
b,read,x,1,2026-12-22T03:50:00.125,2026-12-22T03:50:01
"""
LOG = """INFO jepsen.util - 3 :invoke :cas [3 0]
INFO jepsen.util - 3 :ok :cas [3 0]
"""
SETTINGS = """id = "id1"
join = ["10.0.0.1:5379", "10.0.0.2:5379"]
maxclients = 100
"""
NOISE = [
    *["9" * 5_000, "[" * 500, "(" * 2_000, "{" * 500, "#_ " * 500, ";" * 60, ".a" * 2_000],
    *["[", "]", "{", "}", "{}", "[]", "[[]]", "[3 4]", "fault = {}", '"', "'", "\\", "\\ud800"],
    *["nil", "null", "true", "-0", "1e400", "1e99999999999999999999", "NaN", "9999-99-99"],
    *["\0", "\n", "\r", ",", " ", "=", ";", "#", ":type", "\xff"],
]
CUTS = st.lists(
    st.tuples(st.integers(0), st.integers(0, 50), st.sampled_from(NOISE)), min_size=1, max_size=3
)


def damaged(text, cuts):
    for place, gone, noise in cuts:
        at = place % (len(text) + 1)
        text = text[:at] + noise + text[at + gone :]
    return text


def judge(text):
    data = text.encode("utf-8", "surrogatepass")
    if not read_transactions(data):
        history = read_file(data)
        check_history(history.operations, history.model, 2_000)


@pytest.mark.parametrize("text", [EDN, TRANSACTIONS, JSON, EVENTS, TABLE, LOG])
@given(CUTS)
def test_a_damaged_history_is_read_or_refused(text, cuts):
    with suppress(HistoryError):
        judge(damaged(text, cuts))


@pytest.mark.parametrize("file", sorted(SCENARIOS.glob("*.toml"))[:2], ids=lambda file: file.stem)
@given(CUTS)
def test_a_damaged_scenario_is_read_or_refused(file, cuts):
    with suppress(InvalidScenarioFile):
        read_scenario(damaged(file.read_text("utf-8"), cuts))


@given(CUTS)
def test_damaged_settings_are_read_or_refused(tmp_path_factory, cuts):
    file = tmp_path_factory.getbasetemp() / "damaged.toml"
    file.write_text(damaged(SETTINGS, cuts), "utf-8")

    with suppress(WrongOption):
        read_settings(file)


@pytest.mark.parametrize(
    "read, text, named",
    [
        (judge, JSON.replace("3.5", "9" * 5_000), "line 3: "),
        (judge, EDN.replace("1.5M", "9" * 5_000), "line 4: "),
        (judge, EDN.replace(":type :ok", ":type [3 4]"), "line 3: field 'type'"),
        (judge, TRANSACTIONS.replace("[:append 3 1]", "[]"), "line 2: field 'value'"),
        (read_scenario, "format = 1\nseed = " + "9" * 5_000, "line 2"),
        (read_scenario, "a = " + "[" * 1_000, "nested too deeply"),
    ],
)
def test_the_place_of_a_mistake_is_named(read, text, named):
    with pytest.raises((HistoryError, InvalidScenarioFile)) as raised:
        read(text)

    assert named in str(raised.value)


def test_comments_at_the_end_of_a_history_are_skipped():
    plain = read_file(EDN.partition("#_")[0].encode()).operations

    assert plain == read_file(f"{EDN};{';' * 60}\n; end of test".encode()).operations
