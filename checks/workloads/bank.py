"""A bank: transfers and audits, and their history, which an outside checker has to accept.

The checker is Porcupine (checks/workloads/bank_checker). It looks for one serial order of all steps that respects real time.

Each transfer also writes a *receipt*: a new key with the balances that it has seen. At the end, the receipts tell what has become
of the transfers with an unknown outcome. So the checker need not try each of them both ways.
"""

from __future__ import annotations

import json
import random
import subprocess
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import asdict, dataclass, replace
from functools import cache, partial
from itertools import count, pairwise
from pathlib import Path

import redis
from harness.clients import for_each_key
from harness.ledger import is_unknown
from harness.servers import BenchmarkError

from checks.workloads.workload import Workload

ACCOUNTS, OPENING_BALANCE = 100, 1000
BUSY_ACCOUNTS = 5  # half of the time, a transfer takes one of these, so that steps conflict
AMOUNT_MAX = 50
AUDIT_PAUSE_S, GROUP_AUDIT_PAUSE_S = 0.5, 0.1  # an audit across groups is far dearer
SET_ACCOUNTS = 4  # of a bank by SETs
SOURCE = Path(__file__).resolve().with_name("bank_checker")
CHECKER = SOURCE.parents[2] / "build" / "bank-checker"
TRANSFER = """
local from, to = redis.call('GET', KEYS[1]), redis.call('GET', KEYS[2])
redis.call('DECRBY', KEYS[1], ARGV[1])
redis.call('INCRBY', KEYS[2], ARGV[1])
redis.call('SET', ARGV[2], from .. ' ' .. to)
return from .. ' ' .. to"""
READ = "return redis.call('MGET', unpack(KEYS))"


@dataclass(frozen=True)
class Step:
    """As checks/workloads/bank_checker/main.go reads it. An audit has all accounts, and no amount."""

    began_ns: int
    ended_ns: int
    accounts: list[int]
    seen: list[int]
    amount: int = 0
    overwrites: bool = False  # it has read nothing, and `seen` has what it has written


@dataclass(frozen=True)
class Transfer:
    way: str
    receipt: str  # its key
    step: Step  # without what it has seen
    told: str | None  # the receipt, according to the reply
    code: str  # of the error


def _by_script(source: str, target: str, amount: int, receipt: str, client: redis.Redis) -> str:
    keys = [source, target, receipt] if random.random() < 0.5 else [source, target]  # a script need not declare all
    return client.eval(TRANSFER, len(keys), *keys, amount, receipt)


def _by_watch(source: str, target: str, amount: int, receipt: str, client: redis.Redis) -> str:
    with client.pipeline() as transaction:
        transaction.watch(source, target)
        had, other = map(int, transaction.mget(source, target))
        transaction.multi()
        transaction.set(source, had - amount).set(target, other + amount).set(receipt, f"{had} {other}").execute()
    return f"{had} {other}"


def _by_sets(keys: list[str], receipt: str, client: redis.Redis) -> str:
    """It reads nothing, so it shares out the whole total anew."""
    total, transaction = OPENING_BALANCE * len(keys), client.pipeline()
    cuts = sorted(random.choices(range(total), k=len(keys) - 1))
    balances = [str(high - low) for low, high in pairwise([0, *cuts, total])]
    for key, balance in zip(keys, balances, strict=True):
        transaction.set(key, balance)
    transaction.set(receipt, " ".join(balances)).execute()
    return " ".join(balances)


class Bank(Workload):
    """An account may be overdrawn."""

    def __init__(
        self, title: str, connect: Callable[[], redis.Redis], prefix: str, *ways: str, is_one_group: bool = True
    ) -> None:
        """Each of the `ways` has three clients: `script`, `WATCH`, or within one group `SETs`, which is a plain MULTI."""
        super().__init__(title, connect)
        self.ways, self._prefix, self._is_one_group = ways, prefix, is_one_group
        self.keys = [f"{prefix}:{number}" for number in range(SET_ACCOUNTS if "SETs" in ways else ACCOUNTS)]
        self.opening = [OPENING_BALANCE] * len(self.keys)
        self.roles = [*[partial(self._transfer, way) for way in ways] * 3, self._audit]
        self.transfers: list[Transfer] = []
        self.audits: list[Step] = []
        self.receipts: dict[str, str | None] = {}  # at the end
        self._numbers = count()

    def open(self) -> bool:
        return not self.send(lambda client: client.mset(dict.fromkeys(self.keys, OPENING_BALANCE)))[1]

    def balances_in(self, client: redis.Redis) -> list[str | None]:
        """Across groups, only a script or a transaction sees all at one moment."""
        return client.mget(self.keys) if self._is_one_group else client.eval_ro(READ, len(self.keys), *self.keys)

    def note_audit(self, began_ns: int, ended_ns: int, values: Sequence[str | None]) -> None:
        balances = [int(each or 0) for each in values]
        self.audits.append(Step(began_ns, ended_ns, [*range(len(self.keys))], balances))
        if sum(balances) != sum(self.opening):
            self.wrong.append(f"the accounts show {sum(balances)} in all")

    def finish(self) -> None:
        """The last audit reads the doubtful receipts in its own step, since a transfer may still be under way."""
        client, began_ns, accounts = self.connect(), time.monotonic_ns(), len(self.keys)
        doubtful = [each.receipt for each in self.transfers if is_unknown(each.code)]
        values = client.eval_ro(READ, accounts + len(doubtful), *self.keys, *doubtful)
        self.note_audit(began_ns, time.monotonic_ns(), values[:accounts])
        others = [each.receipt for each in self.transfers if not is_unknown(each.code)]
        found = [*values[accounts:], *for_each_key(client, ["GET"], others)]
        self.receipts = dict(zip([*doubtful, *others], found, strict=True))
        self.wrong += wrong_receipts(self.transfers, self.receipts)

    def judge(self) -> dict[str, str]:
        """After `finish`. Returns Porcupine's verdicts on the history, and on copies of it with planted faults."""
        transfers = steps_of(self.transfers, self.receipts, time.monotonic_ns())
        verdicts = {"as recorded": verdict_on(self.opening, [*transfers, *self.audits])}
        if verdicts["as recorded"] != "Ok":
            self.wrong.append(f"Porcupine does not accept the history: {verdicts['as recorded']}")
        for fault, planted in with_planted_faults(self.opening, transfers, self.audits).items():
            verdicts[f"with {fault}"] = verdict = verdict_on(self.opening, planted)
            if verdict != "Illegal":
                self.wrong.append(f"Porcupine does not find {fault}")
        return verdicts

    def _transfer(self, way: str) -> None:
        accounts, amount, receipt = [*range(len(self.keys))], 0, f"{self._prefix}:receipt:{next(self._numbers)}"
        if way == "SETs":
            request = partial(_by_sets, self.keys, receipt)
        else:
            accounts, amount = self._pair(), random.randint(1, AMOUNT_MAX)
            by_way = {"script": _by_script, "WATCH": _by_watch}[way]
            request = partial(by_way, *(self.keys[each] for each in accounts), amount, receipt)
        began_ns = time.monotonic_ns()
        told, code = self.send(request)
        step = Step(began_ns, time.monotonic_ns(), accounts, [], amount, overwrites=way == "SETs")
        self.transfers.append(Transfer(way, receipt, step, told, code))

    def _pair(self) -> list[int]:
        every = range(len(self.keys))
        accounts = random.sample(every, 2)
        if random.random() < 0.5 and (busy := random.choice(every[:BUSY_ACCOUNTS])) not in accounts:
            accounts[random.randrange(2)] = busy
        return accounts

    def _audit(self) -> None:
        time.sleep(GROUP_AUDIT_PAUSE_S if self._is_one_group else AUDIT_PAUSE_S)
        began_ns = time.monotonic_ns()
        balances, code = self.send(random.choice((self.balances_in, self._balances_by_watch)))
        if not code:
            self.note_audit(began_ns, time.monotonic_ns(), balances)

    def _balances_by_watch(self, client: redis.Redis) -> list[str | None]:
        with client.pipeline() as transaction:
            transaction.watch(f"{self._prefix}:unchanged")
            transaction.multi()
            return transaction.mget(self.keys).execute()[0]


@cache
def build_checker() -> Path:
    """It needs `go`, and the first time a network. Raises BenchmarkError."""
    if subprocess.run(["go", "build", "-buildvcs=false", "-o", CHECKER, "."], cwd=SOURCE, check=False).returncode:
        raise BenchmarkError("the checker cannot be built")
    return CHECKER


def verdict_on(opening: list[int], steps: list[Step]) -> str:
    """Ok, Illegal, or Unknown if Porcupine has run out of time."""
    history = json.dumps({"opening": opening, "steps": steps}, default=asdict)
    return subprocess.check_output([build_checker()], input=history, text=True).strip()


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


def with_planted_faults(opening: list[int], transfers: list[Step], audits: list[Step]) -> dict[str, list[Step]]:
    """Histories that no checker may accept, although each of their totals is right. The last audit is behind all transfers."""
    first = min(transfers, key=lambda each: each.ended_ns)
    late_ns = first.ended_ns + 1  # early in the history, so that the checker need not try every order of the rest
    stale = {
        "a stale audit": [*transfers, *audits, replace(audits[0], began_ns=late_ns, ended_ns=late_ns, seen=opening)]
    }
    if any(each.overwrites for each in transfers):  # the next one would hide the other faults
        return stale
    others = [each for each in transfers if each is not first]
    return {
        "a lost update": [*transfers, first, *audits],
        "a transfer that nobody has made": [*others, *audits],
        **stale,
    }
