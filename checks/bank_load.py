"""The clients of checks.bank: transfers and audits on accounts that are each a group of their own, and their history.

Each transfer also writes a *receipt*: a new key with the balances that it has seen. At the end, the receipts tell what has become
of the transfers with an unknown outcome. So the checker need not try each of them both ways.
"""

from __future__ import annotations

import random
import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from functools import partial
from itertools import count

import redis
from harness.clients import for_each_key
from harness.ledger import is_unknown

from checks.exact_load import Load

ACCOUNTS, OPENING_BALANCE = 100, 1000
BUSY_ACCOUNTS = 5  # half of the time, a transfer takes one of these, so that steps conflict
AMOUNT_MAX = 50
AUDIT_PAUSE_S = 0.5
KEYS = [f"account:{number}" for number in range(ACCOUNTS)]
OPENING = [OPENING_BALANCE] * ACCOUNTS
TRANSFER = """
local from, to = redis.call('GET', KEYS[1]), redis.call('GET', KEYS[2])
redis.call('DECRBY', KEYS[1], ARGV[1])
redis.call('INCRBY', KEYS[2], ARGV[1])
redis.call('SET', ARGV[2], from .. ' ' .. to)
return from .. ' ' .. to"""
READ = "return redis.call('MGET', unpack(KEYS))"


@dataclass(frozen=True)
class Step:
    """As checks/bank_checker/main.go reads it. An audit has all accounts, and no amount."""

    began_ns: int
    ended_ns: int
    accounts: list[int]
    seen: list[int]
    amount: int = 0


@dataclass(frozen=True)
class Transfer:
    way: str
    receipt: str  # its key
    step: Step  # without what it has seen
    told: str | None  # the receipt, according to the reply
    code: str  # of the error


def balances_in(client: redis.Redis) -> list[int]:
    return [int(each or 0) for each in client.eval_ro(READ, ACCOUNTS, *KEYS)]


def _balances_by_watch(client: redis.Redis) -> list[int]:
    with client.pipeline() as transaction:
        transaction.watch("unchanged")
        transaction.multi()
        return [int(each or 0) for each in transaction.mget(KEYS).execute()[0]]


def _by_script(source: str, target: str, amount: int, receipt: str, client: redis.Redis) -> str:
    return client.eval(TRANSFER, 2, source, target, amount, receipt)


def _by_watch(source: str, target: str, amount: int, receipt: str, client: redis.Redis) -> str:
    with client.pipeline() as transaction:
        transaction.watch(source, target)
        had, other = map(int, transaction.mget(source, target))
        transaction.multi()
        transaction.set(source, had - amount).set(target, other + amount).set(receipt, f"{had} {other}").execute()
    return f"{had} {other}"


WAYS = {"script": _by_script, "WATCH": _by_watch}


class RecordedBank(Load):
    """An account may be overdrawn."""

    def __init__(self, connect: Callable[[], redis.Redis]) -> None:
        super().__init__("bank", connect)
        self.roles = [*[partial(self._transfer, way) for way in WAYS] * 3, self._audit]
        self.transfers: list[Transfer] = []
        self.audits: list[Step] = []
        self.receipts: dict[str, str | None] = {}  # at the end
        self._numbers = count()

    def open(self) -> bool:
        return not self.send(lambda client: client.mset(dict(zip(KEYS, OPENING, strict=True))))[1]

    def _transfer(self, way: str) -> None:
        accounts = random.sample(range(ACCOUNTS), 2)
        if random.random() < 0.5 and (busy := random.randrange(BUSY_ACCOUNTS)) not in accounts:
            accounts[random.randrange(2)] = busy
        amount, receipt = random.randint(1, AMOUNT_MAX), f"receipt:{next(self._numbers)}"
        began_ns = time.monotonic_ns()
        told, code = self.send(partial(WAYS[way], *(KEYS[each] for each in accounts), amount, receipt))
        step = Step(began_ns, time.monotonic_ns(), accounts, [], amount)
        self.transfers.append(Transfer(way, receipt, step, told, code))

    def _audit(self) -> None:
        time.sleep(AUDIT_PAUSE_S)
        began_ns = time.monotonic_ns()
        balances, code = self.send(random.choice((balances_in, _balances_by_watch)))
        if not code:
            self.note_audit(began_ns, time.monotonic_ns(), balances)

    def note_audit(self, began_ns: int, ended_ns: int, balances: list[int]) -> None:
        self.audits.append(Step(began_ns, ended_ns, [*range(ACCOUNTS)], balances))
        if sum(balances) != sum(OPENING):
            self.wrong.append(f"the accounts show {sum(balances)} in all")

    def finish(self) -> None:
        """The last audit reads the doubtful receipts in its own step, since a transfer may still be under way."""
        client, began_ns = self.connect(), time.monotonic_ns()
        doubtful = [each.receipt for each in self.transfers if is_unknown(each.code)]
        values = client.eval_ro(READ, ACCOUNTS + len(doubtful), *KEYS, *doubtful)
        self.note_audit(began_ns, time.monotonic_ns(), [int(each or 0) for each in values[:ACCOUNTS]])
        others = [each.receipt for each in self.transfers if not is_unknown(each.code)]
        found = [*values[ACCOUNTS:], *for_each_key(client, ["GET"], others)]
        self.receipts = dict(zip([*doubtful, *others], found, strict=True))


def wrong_receipts(transfers: list[Transfer], receipts: Mapping[str, str | None]) -> list[str]:
    """An acknowledged transfer has the receipt of its reply, and a refused one has none."""
    return [
        f"{each.receipt} is {receipts[each.receipt]}, and its client was told {each.code or each.told}"
        for each in transfers
        if not is_unknown(each.code) and receipts[each.receipt] != each.told
    ]


def steps_of(transfers: list[Transfer], receipts: Mapping[str, str | None], end_ns: int) -> list[Step]:
    """Those that were made. One with an unknown outcome may have taken effect at any time until the end."""
    steps = []
    for each in transfers:
        if is_unknown(each.code) and (receipt := receipts[each.receipt]):
            steps.append(replace(each.step, ended_ns=end_ns, seen=[*map(int, receipt.split())]))
        elif each.told is not None:
            steps.append(replace(each.step, seen=[*map(int, each.told.split())]))
    return steps


def with_planted_faults(transfers: list[Step], audits: list[Step]) -> dict[str, list[Step]]:
    """Histories that no checker may accept, although each of their totals is right. The last audit is behind all transfers."""
    first, last = min(transfers, key=lambda each: each.ended_ns), max(audits, key=lambda each: each.began_ns)
    others = [each for each in transfers if each is not first]
    return {
        "a lost update": [*transfers, first, *audits],
        "a transfer that nobody has made": [*others, *audits],
        "a stale audit": [*transfers, *audits, replace(last, seen=OPENING)],
    }
