"""Logs below level 4 have commands of queues that no process proposes any more. They give what they gave in 0.3.

Each line of a log has a command and its answer. The number of the line is the index of the command.
"""

import json

import pytest

from raftfast.typed.containers.tables.job_tables import JobTables

PLAIN_WRITES = """
push ["queue:q","a"] -> 1
push ["queue:q","b"] -> 2
push ["queue:q","c"] -> 3
push ["queue:q","d"] -> 4
take ["queue:q"] -> ["1","a"]
take ["queue:q"] -> ["2","b"]
give_back ["queue:q","2","b"] -> null
take ["queue:q"] -> ["2","b"]
take ["queue:empty"] -> null
write_all [[["queue:q",{},{"4":null},0.0],["taken:q",{},{"4":"d"},0.0],["held:q",{},{"4":""},5.0]]] -> [null,10]
end [[["held:q","4",10]]] -> null
"""
"""Below level 3, a job stays in `taken` when its lease ends."""

LEASES = """
push ["queue:q","a"] -> 1
push ["queue:q","b"] -> 2
push ["queue:q","c"] -> 3
push_later ["q","late",5.0] -> null
take_jobs ["q",2,5.0,2,1.0,9.0] -> [5,["1","2"]]
return_jobs ["q",["1","2"],4,0.0] -> null
return_jobs ["q",["1","2"],5,0.0] -> null
take_jobs ["q",9,5.0,2,1.0,9.0] -> [8,["1","2","3"]]
confirm_job ["q","1",5] -> false
confirm_job ["q","1",8] -> true
return_jobs ["q",["2"],8,3.0] -> null
end [[["held:q","3",8]]] -> null
end [[["later:q","4",4],["later:q","3",12]]] -> null
pop_jobs ["q",1] -> [["4","late"]]
take_jobs ["q",1,5.0,2,1.0,9.0] -> [15,["3"]]
end [[["held:q","3",15]]] -> null
pop_jobs ["q",1] -> []
"""

EXPIRED = "LeaseLost: the worker ended, hung or was cut off"

LOGS = {
    "plain writes": (2, PLAIN_WRITES, {"queue:q": {"3": "c"}, "taken:q": {"4": "d"}}),
    "abandoned job is leased first": (
        3,
        PLAIN_WRITES + 'take_jobs ["q",1,5.0,0,1.0,9.0] -> [12,["4"]]',
        {"queue:q": {"3": "c"}, "taken:q": {"4": "d"}, "held:q": {"4": "1.0"}},
    ),
    "abandoned job is popped first": (3, PLAIN_WRITES + 'pop_jobs ["q",9] -> [["4","d"],["3","c"]]', {}),
    "leases": (3, LEASES, {"later:q": {"2": "b"}, "failed:q": {"3": "c"}, "attempts:q": {"3": f"2 {EXPIRED}"}}),
}


def tables_at(level: int) -> JobTables:
    tables = JobTables()
    tables._inner.level = lambda: level
    return tables


@pytest.mark.parametrize("restores", [False, True], ids=["from the start", "from a snapshot"])
@pytest.mark.parametrize("name", LOGS)
def test_log_gives_its_answers_and_tables(name: str, restores: bool) -> None:
    level, log, wanted = LOGS[name]
    tables = tables_at(level)
    for index, line in enumerate(log.strip().splitlines(), 1):
        command, answer = line.split(" -> ")
        assert json.loads(tables.apply(index, command.encode()) or "null") == json.loads(answer), line
        if restores:
            stored = list(tables.snapshot())
            tables = tables_at(level)
            tables.restore(stored)
    assert {each: {key: item.text for key, item in tables.table(each).items()} for each in tables.names()} == wanted
