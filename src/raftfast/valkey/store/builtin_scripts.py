"""Lua scripts of some client libraries, written as Python functions, and the texts of other scripts.

Each function does what its script does on a valkey-server, and is found by the SHA-1 of the script's text. If a key has
the wrong type, nothing is changed. No more functions are added: the log of an older cluster may contain these, and all
other scripts run on the member that was asked.
"""

from collections.abc import Callable
from functools import partial
from hashlib import sha1

from raftfast.valkey.resp.numbers import integer
from raftfast.valkey.resp.replies import OK, ReplyError, Value
from raftfast.valkey.resp.table import KeyCount
from raftfast.version import since

from . import generic, hashes, lists, sets, sorted_sets, strings
from .common import MAX_KEY_BYTES
from .hashes import Hash
from .keyspace import Keyspace, StoredValue
from .lists import List
from .sets import Set
from .sorted_sets import SortedSet
from .table import commands

ROWS, command = commands("scripting")
LOG_ROWS, log_command = commands("log")

_MAX_LOADED_BYTES = 16 << 20
"""Longest total length of the scripts that clients have loaded."""

NO_SCRIPTS = (
    "ERR only the scripts of these clients are supported: Lock (redis-py, valkey-py), Celery 5.7 with kombu 5.7, "
    "rq 2.12 to 3.1, and Huey 3.5"
)


# -- Lock of redis-py and valkey-py: a key with a value that only its holder knows -------------------------------------


def _extend(db: Keyspace, key: bytes, token: bytes, more: bytes, replaces: bytes, *, may_end: bool = False) -> int:
    """Sets a lock's remaining time to some milliseconds, or adds them to it if `replaces` is `0`.

    If the result is not positive, the lock expires with `may_end`, and is left as it is without.
    """
    end = db.end_of(key)
    if end is None:
        return 0
    return _reacquire(
        db, key, token, b"%d" % (integer(more) + (end - db.now if replaces == b"0" else 0)), may_end=may_end
    )


def _reacquire(db: Keyspace, key: bytes, token: bytes, milliseconds: bytes, *, may_end: bool = False) -> int:
    if db.find(key) != token:
        return 0
    if integer(milliseconds) > 0 or may_end:
        generic.pexpire(db, key, milliseconds)
    return 1


# -- Celery ------------------------------------------------------------------------------------------------------------


def _bind(db: Keyspace, table: bytes, deadlines: bytes, queue: bytes, exchange: bytes, milliseconds: bytes) -> None:
    """Binds a queue to an exchange, and keeps the exchange's table for at least `milliseconds`."""
    deadline = b"%d" % (db.now + integer(milliseconds))
    sets.sadd(db, table, queue)
    sorted_sets.zadd(db, deadlines, b"GT", deadline, exchange)


def _sweep(db: Keyspace, deadlines: bytes, tables: bytes, permanent: bytes, most: bytes) -> int:
    """Removes tables whose deadline has passed, except for those with a permanent queue.

    Returns how many deadlines had passed.
    """
    found = db.find(deadlines, SortedSet)
    overdue = [exchange for score, exchange in found.order[: integer(most)] if score <= db.now] if found else []
    for exchange in overdue:
        if db.find(permanent + exchange) is None:
            db.drop(tables + exchange)
        sorted_sets.zrem(db, deadlines, exchange)
    return len(overdue)


def _finish_part(
    db: Keyspace, results: bytes, more: bytes, size: bytes, parts: bytes, group: bytes, claim: bytes, task: bytes,
    result: bytes, ordered: bytes, place: bytes, seconds: bytes, group_seconds: bytes, claim_seconds: bytes,
    token: bytes,
) -> Value:  # fmt: skip
    """Stores the result of a chord's task, once. The caller with the last result gets the claim to run the callback."""
    if db.find(claim) == b"done":
        return [-1, 0, 0, 0]
    lasting = integer(seconds)
    group_lasting = integer(group_seconds)
    added = db.find(more, bytes)
    tasks = db.find(size, bytes)
    expected = None if tasks is None else integer(tasks) + integer(added or b"0")
    part = b"%b:%b" % (task, place)
    if not sets.sismember(db, parts, part):
        if ordered == b"1":
            sorted_sets.zadd(db, results, place, result)
        else:
            lists.rpush(db, results, result)
        sets.sadd(db, parts, part)
    kept = db.find(results, SortedSet if ordered == b"1" else List)
    count = len(kept) if kept else 0
    if lasting > 0:
        for key in (results, more, size, parts):
            generic.expire(db, key, seconds)
        if group_lasting > 0:
            generic.expire(db, group, group_seconds)
    claimed = count == expected and strings.set_(db, claim, token, b"NX", b"EX", claim_seconds) is not None
    return [count, added, tasks, int(claimed)]


def _keep_claim(db: Keyspace, claim: bytes, size: bytes, token: bytes, seconds: bytes) -> int:
    """Extends the claim to a chord. If the claim has expired and the chord still exists, grants it again."""
    if db.find(claim) == token:
        generic.expire(db, claim, seconds)
        return 1
    return int(db.find(size) is not None and strings.set_(db, claim, token, b"NX", b"EX", seconds) is not None)


def _end_chord(
    db: Keyspace, claim: bytes, results: bytes, more: bytes, size: bytes, parts: bytes, token: bytes, seconds: bytes
) -> int:
    """Removes a chord, and remembers for some seconds that it is done."""
    lasting = integer(seconds)
    if db.find(claim) != token:
        return 0
    generic.del_(db, results, more, size, parts)
    if lasting > 0:
        strings.set_(db, claim, b"done", b"EX", seconds)
    return 1


# -- rq ----------------------------------------------------------------------------------------------------------------


def _lock(db: Keyspace, key: bytes, owner: bytes, seconds: bytes) -> int:
    """Takes or extends a lock. Returns 1 if it was free, 2 if `owner` already had it, 0 if another owner has it."""
    if strings.set_(db, key, owner, b"NX", b"EX", seconds) is not None:
        return 1
    return 2 * (db.find(key) == owner and bool(generic.expire(db, key, seconds)))


def _empty(db: Keyspace, queue: bytes, *, keys: tuple[bytes, ...]) -> int:
    """Removes a queue and the keys of its jobs. Returns the number of jobs."""
    found = db.find(queue, List)
    jobs = list(found.items) if found else []
    db.drop(queue)
    for job in jobs:
        for key in keys:
            db.drop(key % job)
    return len(jobs)


def _create_job(db: Keyspace, key: bytes, seconds: bytes, fields: tuple[bytes, ...]) -> bool:
    """Creates a job, unless one with this key exists. Returns whether it did."""
    lasting = integer(seconds)
    if db.find(key) is not None:
        return False
    hashes.hset(db, key, *fields)
    if lasting > 0:
        generic.expire(db, key, seconds)
    return True


def _enqueue(db: Keyspace, key: bytes, queue: bytes, job: bytes, end: bytes, seconds: bytes, *fields: bytes) -> int:
    """Creates a new job and adds it to a queue: at the left end, the right end, or not at all."""
    if not _create_job(db, key, seconds, fields):
        return 0
    if end in (b"L", b"R"):
        (lists.lpush if end == b"L" else lists.rpush)(db, queue, job)
    return 1


def _schedule(
    db: Keyspace, key: bytes, scheduled: bytes, queues: bytes, job: bytes, seconds: bytes, when: bytes, queue: bytes,
    *fields: bytes,
) -> int:  # fmt: skip
    """Creates a new job that is scheduled for later."""
    if not _create_job(db, key, seconds, fields):
        return 0
    sorted_sets.zadd(db, scheduled, when, job)
    sets.sadd(db, queues, queue)
    return 1


def _admit(
    db: Keyspace, allowed: bytes, waiting: bytes, most: bytes, now: bytes, date: bytes, queues: bytes, jobs: bytes
) -> list[bytes]:
    """Moves waiting jobs to their queues until `most` jobs are allowed. Returns the moved jobs."""
    admitted = []
    while len(db.find(allowed, SortedSet) or ()) < integer(most) and (found := db.find(waiting, SortedSet)):
        _, job = found.order[0]
        sorted_sets.zpopmin(db, waiting)
        kept = db.find(jobs + job, Hash)
        fields = kept.values if kept else {}
        queue = queues + fields.get(b"origin", b"")
        if b"origin" in fields and fields.get(b"status") == b"rate_limited" and len(queue) <= MAX_KEY_BYTES:
            sorted_sets.zadd(db, allowed, now, job)
            (lists.lpush if fields.get(b"enqueue_at_front") == b"1" else lists.rpush)(db, queue, job)
            hashes.hset(db, jobs + job, b"status", b"queued", b"enqueued_at", date)
            admitted.append(job)
    return admitted


def _release(db: Keyspace, allowed: bytes, waiting: bytes, *rest: bytes) -> list[bytes]:
    """Gives the place of a finished job to waiting jobs."""
    *same, job = rest
    sorted_sets.zrem(db, allowed, job)
    return _admit(db, allowed, waiting, *same)


def _release_lost(
    db: Keyspace, allowed: bytes, waiting: bytes, key: bytes, executions: bytes, most: bytes, now: bytes, *rest: bytes
) -> list[bytes]:
    """Releases a place like `_release`, unless the job still needs it or has none."""
    if (
        hashes.hget(db, key, b"status") in (b"queued", b"started")
        or sorted_sets.zcount(db, executions, b"(" + now, b"+inf")
        or sorted_sets.zscore(db, allowed, rest[-1]) is None
    ):
        return []
    return _release(db, allowed, waiting, most, now, *rest)


def _forget(db: Keyspace, allowed: bytes, waiting: bytes, settings: bytes, names: bytes, name: bytes) -> int:
    """Removes a rate limit that no job uses."""
    if db.find(allowed) is not None or db.find(waiting) is not None:
        return 0
    sets.srem(db, names, name)
    db.drop(settings)
    return 1


# -- Huey --------------------------------------------------------------------------------------------------------------


def _pop_due(db: Keyspace, schedule: bytes, now: bytes) -> Value:
    due = sorted_sets.zrangebyscore(db, schedule, b"-inf", now)
    sorted_sets.zremrangebyscore(db, schedule, b"-inf", now)
    return due


# -- the table of scripts ----------------------------------------------------------------------------------------------

_JOB = b"rq:job:%b"
_RESULTS = b"rq:results:%b"
_DEPENDENTS = b"rq:job:%b:dependents"

SCRIPTS: dict[bytes, tuple[Callable[..., Value], tuple[type[StoredValue] | None, ...], int]] = {
    # redis-py, valkey-py
    b"c3f8721cbb97f72bc19e972846bd7aaf91901658": (strings.delifeq, (bytes,), 1),
    b"f335028e570b0f7f958d558097d9857b8dd9b09b": (_extend, (bytes,), 3),
    b"86adac77e1e4eac7090cbbe12386ad98a2b4124c": (_reacquire, (bytes,), 2),
    # older versions of these scripts: redis-py before 8, and valkey-py
    b"a4e8783852e6b949f9ef3a97212805108459a890": (partial(_extend, may_end=True), (bytes,), 3),
    b"1cac51482acf5858da00f6d685d68f886cd6b6b2": (partial(_reacquire, may_end=True), (bytes,), 2),
    # kombu, Celery
    b"ef7a9e205fbaf46bf959e1522ff796622fc676c7": (_bind, (Set, SortedSet), 3),
    b"9a2b966a0a2d2d0e36ec32bc30fc89342b94a4bf": (_sweep, (SortedSet,), 3),
    b"b8fc152c83a7e634103ccebd49dcd3146a8f4366": (_finish_part, (None, bytes, bytes, Set, None, bytes), 8),
    b"dc87180d6bcb7f73c7275eb0fe7a70baf0a8b7c7": (_keep_claim, (bytes, None), 2),
    b"59d7aab41242d82196947ba8926cab712416da4f": (_end_chord, (bytes, None, None, None, None), 2),
    # rq
    b"4227fa753143e6f652e2e185d254964b3a7413a5": (_lock, (bytes,), 2),
    b"d44df6e1a0e76df1009084a91af26cc23ac035a9": (strings.delifeq, (bytes,), 1),
    b"b3ee5dcfdd9c987f22a7271c7eea4d326e2f58d6": (partial(_empty, keys=(_JOB, _RESULTS, _DEPENDENTS)), (List,), 0),
    b"0f72f97be1eabbfce0148fd466da8c4ad73236fe": (partial(_empty, keys=(_JOB, _DEPENDENTS)), (List,), 0),  # rq 2
    b"5cee5213d2ee93f19f93badbfc1c8abbccde5baf": (_enqueue, (None, List), -5),
    b"10808fbebdc9b5ffafa2b7f5f2ce29a5bc6a1e07": (_schedule, (None, SortedSet, Set), -6),
    b"5b83f28203fe8c5d659dad4a4d9cb09dddab19fe": (_admit, (SortedSet, SortedSet), 5),
    b"a716b92c4190e42558ccd53d80fe6b942719be32": (_release, (SortedSet, SortedSet), 6),
    b"4ce96f07c3f3cca3ca58da6fbeb7d07ebf1e23d4": (_release_lost, (SortedSet, SortedSet, Hash, SortedSet), 6),
    b"cfc2f03eedca3549565274b1b2452765456ea38c": (_forget, (SortedSet, SortedSet, None, Set), 1),
    # Huey
    b"4f30a2b0c2d7759adb15efd0d270a583531c67e2": (_pop_due, (SortedSet,), 1),
}
"""The known scripts, by the SHA-1 of their text.

Each row has the function, the types of the keys (None for any), and the number of further arguments. A negative number
means "at least".
"""


def digest_of(script: bytes) -> bytes:
    """Returns the SHA-1 of a script's text in hex digits."""
    return sha1(script, usedforsecurity=False).hexdigest().encode()


@command("write")
def evalsha(db: Keyspace, digest: bytes, numkeys: KeyCount, *arguments: bytes) -> Value:
    """Runs a known script by the SHA-1 of its text: sha1 numkeys [key ...] [arg ...]."""
    known = SCRIPTS.get(digest.lower())
    if known is None:
        raise ReplyError("NOSCRIPT No matching script.")
    run, types, count = known
    behind = len(arguments) - len(types)
    if integer(numkeys) != len(types) or (behind != count if count >= 0 else behind < -count):
        raise ReplyError(f"ERR wrong number of keys or arguments: this script needs {len(types)} and {abs(count)}")
    for key, kind in zip(arguments, types, strict=False):
        if kind is not None:
            db.find(key, kind)
    return run(db, *arguments)


@command("write")
def eval_(db: Keyspace, script: bytes, numkeys: KeyCount, *arguments: bytes) -> Value:
    """Runs a known script: script numkeys [key ...] [arg ...]."""
    digest = digest_of(script)
    if digest not in SCRIPTS:
        raise ReplyError(NO_SCRIPTS)
    return evalsha(db, digest, numkeys, *arguments)


# -- scripts that clients have loaded, since level 2 -------------------------------------------------------------------


@log_command("write")
def scriptload(db: Keyspace, script: bytes) -> Value:
    """Keeps the text of a script on all members. Returns its SHA-1."""
    if db.cluster_level() < since.STORED_SCRIPTS:
        raise ReplyError("ERR unknown command 'SCRIPTLOAD'")
    digest = digest_of(script)
    if digest not in db.scripts and sum(map(len, db.scripts.values())) + len(script) > _MAX_LOADED_BYTES:
        raise ReplyError("ERR the loaded scripts are too long in total: remove them with SCRIPT FLUSH")
    db.scripts[digest] = script
    return digest


@log_command("write", frees=True)
def scriptflush(db: Keyspace) -> Value:
    """Removes the texts of all scripts."""
    db.scripts.clear()
    return OK
