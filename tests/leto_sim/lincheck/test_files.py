"""Histories that other programs have written."""

import json

import pytest

from leto_sim.lincheck import HistoryError, Verdict, check_history
from leto_sim.lincheck.edn import NotEdn, read_items
from leto_sim.lincheck.files import read_file

EDN = """
{:process 0, :type :invoke, :f :write, :value 1, :index 0, :time 1000}
{:process :nemesis, :type :info, :f :kill, :value nil}
{:process 1, :type :invoke, :f :read, :value nil, :index 2, :time 3000} ; it reads
{:process 0, :type :ok, :f :write, :value 1, :index 1, :time 2000}
{:process 1, :type :ok, :f :read, :value 1, :index 3, :time 4000}
{:process 2, :type :invoke, :f :cas, :value [2 3], :index 4, :time 5000}
{:process 2, :type :fail, :f :cas, :value [2 3], :error :not-leader, :index 5, :time 6000}
{:process 2, :type :invoke, :f :cas, :value [1 3], :index 4, :time 5000}
{:process 2, :type :info, :f :cas, :value [1 3], :error :timeout, :index 7, :time 8000}
{:process 3, :type :invoke, :f :read, :value nil}
{:process 3, :type :ok, :f :read, :value 3}
"""
# Two registers, in a vector of records, as newer versions write it.
KEYED = """[#jepsen.history.Op{:process 0, :type :invoke, :f :write, :value ["x" 1]}
 #jepsen.history.Op{:process 0, :type :ok, :f :write, :value ["x" 1]}
 #jepsen.history.Op{:process 1, :type :invoke, :f :read, :value ["y" nil]}
 #jepsen.history.Op{:process 1, :type :ok, :f :read, :value ["y" nil]}
 #jepsen.history.Op{:process 1, :type :invoke, :f :cas, :value ["x" [1 2]]}
 #jepsen.history.Op{:process 1, :type :ok, :f :cas, :value ["x" [1 2]]}
 #jepsen.history.Op{:process 0, :type :invoke, :f :read, :value ["x" nil]}
 #jepsen.history.Op{:process 0, :type :ok, :f :read, :value ["x" 2]}]"""
LOG = """INFO  jepsen.core - Worker 1 starting
INFO  jepsen.util - 0\t:invoke\t:write\t5
INFO  jepsen.util - 4 \t:invoke :read \tnil \t:hint 0
INFO  jepsen.util - 0\t:ok\t:write\t5
2026-12-22 03:50:00,125{GMT}\tINFO\t[jepsen worker 4] jepsen.util: 4\t:ok\t:read\t5
INFO  jepsen.util - 1\t:invoke\t:cas\t[5 7]
INFO  jepsen.util - 1\t:info\t:cas\t:timed-out
INFO  jepsen.util - :nemesis\t:info\t:start\tnil
INFO  jepsen.util - 6\t:invoke\t:read\tnil
INFO  jepsen.util - 6\t:ok\t:read\t7
"""
KEYS = """{:process 9, :type :invoke, :f :append, :key "0", :value "é 1"}
{:process 1, :type :invoke, :f :get, :key "9", :value nil}
{:process 1, :type :ok, :f :get, :key "9", :value ""}
{:process 9, :type :ok, :f :append, :key "0", :value "é 1"}
{:process 1, :type :invoke, :f :put, :key "9", :value "x"}
{:process 1, :type :ok, :f :put, :key "9", :value "x"}
{:process 9, :type :invoke, :f :get, :key "0", :value nil}
{:process 9, :type :ok, :f :get, :key "0", :value "é 1"}
"""
TABLE = """client,op,key,value,start,end
w1,write,x,1,1,2
w2,read,x,1,3,4
"""
COMPARED = """measured on Tuesday

process;f;input;output;call;return;note
1;write;1;;1734700000,125;1734700000,25;
2;cas;1 2;true;1734700000,5;1734700001;"as; expected"
3;WRITE;3;;1734700002;;never answered
1;read;;3;2024-12-20T14:06:43.5+01:00;2024-12-20 13:06:44Z;
"""
DECIMAL = """{"client": "w1", "op": "write", "key": "x", "args": [1], "invoked": 0.125, "returned": 0.25}
{"client": "w2", "op": "read", "key": "x", "invoked": 0.5, "returned": 0.75, "result": 1}
"""
EVENTS = "\n".join(
    json.dumps({"process": 1, "type": kind, "f": "write", "value": 4}) for kind in ("invoke", "ok")
)


def judged(text, *options, encoding="utf-8"):
    found = read_file(text.encode(encoding), *options)
    return found.dialect.name, len(found.operations), check_history(found.operations, found.model)


@pytest.mark.parametrize(
    "text,model,operations",
    [
        (EDN, "register", 4),
        (KEYED, "register", 4),
        (LOG, "register", 4),
        (KEYS, "kv", 4),
        (TABLE, "register", 2),
        (COMPARED, "register", 4),
        (DECIMAL, "register", 2),
        (EVENTS, "register", 1),
    ],
)
@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_the_format_and_the_model_are_found(text, model, operations, encoding):
    name, count, finding = judged(text, encoding=encoding)

    assert (model, operations, Verdict.LINEARIZABLE) == (name, count, finding.verdict)


@pytest.mark.parametrize("separator", ["\u2028", "\x85"])
@pytest.mark.parametrize(
    "text",
    [
        '{"client": 1, "op": "SET", "key": "x", "args": ["a|b"], "invoked": 1}\r\n',
        "client,op,key,value,start,end\r1,set,x,a|b,0,1\r",
        'INFO  jepsen.util - 0\t:invoke\t:put\t"a|b"\n',
    ],
)
def test_a_value_may_contain_a_line_separator_of_unicode(text, separator):
    (operation,) = read_file(text.replace("|", separator).encode()).operations

    assert f"a{separator}b" == operation.command.argument.decode()


@pytest.mark.parametrize(
    "text,right,wrong",
    [
        (EDN, ":f :read, :value 1, :index 3", ":f :read, :value 2, :index 3"),
        (KEYED, ':f :read, :value ["x" 2]', ':f :read, :value ["x" 1]'),
        (LOG, "4\t:ok\t:read\t5", "4\t:ok\t:read\t7"),
        (
            KEYS,
            ':type :ok, :f :get, :key "0", :value "é 1"',
            ':type :ok, :f :get, :key "0", :value ""',
        ),
        (TABLE, "read,x,1", "read,x,2"),
        (COMPARED, "1 2;true", "1 2;false"),
        (DECIMAL, '"result": 1', '"result": 2'),
    ],
)
def test_what_cannot_be_is_seen(text, right, wrong):
    assert right in text

    *_, finding = judged(text.replace(right, wrong))

    assert Verdict.ILLEGAL is finding.verdict


@pytest.mark.parametrize(
    "text,initial",
    [
        ("op,value,start,end\nread,5,1,2\n", "5"),
        ("op,key,result,start,end\nGET,x,5,1,2\nINCR,x,6,3,4", "5"),
        (
            f'{{"format": "leto-history", "version": 1, "model": "register", "initial": 1}}\n{DECIMAL}',
            None,
        ),
        (KEYS.replace('""', "nil"), None),
    ],
)
def test_keys_may_hold_something_at_first(text, initial):
    *_, finding = judged(text, None, initial)

    assert Verdict.LINEARIZABLE is finding.verdict
    if initial is not None:
        assert Verdict.ILLEGAL is judged(text)[-1].verdict


@pytest.mark.parametrize(
    "text,complaint",
    [
        ("", "has no operations"),
        ("op,start,end\n", "has no operations"),
        (
            "once upon a time",
            "has an unknown format; expected JSON lines, EDN, a Jepsen log",
        ),
        ("a\0b", "is not a text file: save it as UTF-8"),
        ("op,start,end\nswap,1,2", "line 2: field 'op' must be one of cas, read, write, PUT, GET"),
        (
            "op,start,end\nread,noon,2",
            "line 2: field 'invoked' must be a number, or a time such as",
        ),
        (
            "op,f,start,end\nread,1,2",
            "line 1: more than one column is named 'op' or a synonym of that name",
        ),
        ("op,start,end\n,1,2", "line 2: field 'op' is missing"),
        ("op,start,end\nread,1,2,3", "line 2: has more cells than there are columns"),
        ("op,value,start,end\n\ncas,1 2,1,2", "line 3: field 'result' must be true or false, not"),
        ("{:type :ok}", "line 1: field 'process' is missing"),
        (
            "{:process 1 :type :ok}",
            "line 1: field 'process' 1 completes an operation that it never invoked",
        ),
        ("{:process 1 :type :done}", "line 1: field 'type' must be invoke, ok, fail or info, not"),
        (
            "\n{:process 1 :type :invoke :f :swap}",
            "line 2: field 'op' must be one of cas, read, write",
        ),
        (
            "{:process 1 :type :invoke :f :transfer :value 5}",
            "line 1: field 'value' must have from, to and amount, not",
        ),
        (
            "{:process 1 :type :invoke :f :txn :value [[:w 1]]}",
            "line 1: field 'args' must have [:w key value] or [:r key value], not",
        ),
        (
            "client,op,key,val,start,end\nw1,write,x,1,1,2",
            "line 2: field 'value' is missing: write",
        ),
        ("PK\x03\x04 ...", "is a workbook or an archive: save the table as CSV"),
        (
            EDN.replace(":type :ok, :f :write", ":type :invoke, :f :write"),
            "line 5: field 'process' 0 invokes",
        ),
        ("[{:a 1}\n 5]", "line 2: must be a map, not 5"),
        ("{:a 1", "line 1: { is never closed"),
        ("[" * 100_000, "is nested too deeply"),
        ("(" * 100_000, "is nested too deeply"),
        ('{"model": "list", "format": "leto-history", "version": 1}', "line 1: there is no model"),
    ],
)
def test_what_is_wrong_is_named(text, complaint):
    with pytest.raises(HistoryError) as error:
        read_file(text.encode())

    assert str(error.value).startswith(complaint)


def test_edn_is_read():
    text = r"""#inst "2026" [1 -2N 1.5M :a/b sym \a \newline "\"é\n"] #_ {:no 1}
    (nil true) #{3}, {:k {"t" [1]}, [2] 0}"""

    values = list(read_items(text))

    vector = [1, -2, 1.5, "a/b", "sym", "a", "\n", '"é\n']
    assert [(1, "2026"), (1, vector), (2, [None, True]), (2, [3])] == values[:4]
    assert (2, {"k": {"t": [1]}, "[2]": 0}) == values[4]


@pytest.mark.parametrize(
    "text,line,complaint",
    [
        ("[1\n)", 2, "is closed by"),
        ("\n]", 2, "has no matching opening bracket"),
        ("{:a}", 1, "a key without"),
        ('"a', 1, "is not EDN"),
        ("#x", 1, "the file ends"),
    ],
)
def test_what_is_no_edn_is_named_with_its_line(text, line, complaint):
    with pytest.raises(NotEdn, match=complaint) as error:
        list(read_items(text))

    assert line == error.value.line
