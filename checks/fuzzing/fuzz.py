"""Feeds each decoder of checks/fuzzing/decoders.py with mutations of valid inputs.

    python -m checks.fuzzing.fuzz [--inputs 20000] [--seed 0] [NAME ...]

A decoder has to return a value, or raise one of its stated errors. It fails if it

* crashes: it raises another exception;
* hangs: it needs more than two seconds of the processor;
* returns a wrong value: damage passes its checksum and changes the value, or the decoder's own check rejects the value.

If a format has a checksum, the decoder gets as many inputs again with a repaired checksum. These reach the code behind it.
"""

from __future__ import annotations

import argparse
import faulthandler
import random
import signal
import sys
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import NoReturn

from checks.fuzzing.decoders import DECODERS, Decoder

HANG_S = 2.0
HANG_IN_C_S = 20.0  # Python cannot interrupt a library, so SIGPROF ends the process
# Lengths, types and numbers at their limits, invalid UTF-8, and deep nesting: in msgpack, JSON and RESP.
TOKENS = (
    *(bytes([each]) for each in b'\x00\x01\x7f\x80\x90\x9f\xa0\xc0\xc1\xc3\xff"\\%*$-,=[{'),
    *(bytes([each]) + b"\xff" * 4 for each in b"\xc6\xce\xdb\xdd\xdf"),
    *(b"\xcf" + b"\xff" * 8, b"\xd3\x80" + bytes(7), b"\xcb\x7f\xf8" + bytes(6), b"\xa1\xff", bytes(8)),
    *(b"\r\n", b"-1", b"4294967295", b"e999999999999999999999", b"null", b"\\ud800", b"9" * 30_000),
    *(b"\x91" * 5_000, b"[" * 5_000, b'"x":' + b"[" * 5_000, b"*1\r\n" * 2_000),
    *(b"%c999999\r\n" % each * 1_000 for each in b"*>~|"),
)


class Hang(BaseException):
    """It is no `Exception`, so that a decoder cannot catch it."""


@dataclass
class Result:
    inputs: int = 0
    repaired: int = 0  # of the inputs
    refused: int = 0
    failures: dict[str, str] = field(default_factory=dict)  # the first example of each kind


def mutate(data: bytes, samples: Sequence[bytes], rng: random.Random) -> bytes:
    """One to four changes. Half of them are near the ends, where large inputs have their structure."""
    mutant = bytearray(data)
    for _ in range(rng.choice((1, 1, 1, 2, 4))):
        size = len(mutant)
        near = rng.randint(0, min(size, 300))
        at = rng.choice((near, size - near)) if rng.random() < 0.5 else rng.randint(0, size)
        end = at + rng.choice((1, 1, 2, 8, 64))
        match rng.randrange(9):
            case 0 | 1 if at < size:
                mutant[at] ^= 1 << rng.randrange(8)
            case 2:
                mutant[at:end] = rng.randbytes(end - at)
            case 3:
                del mutant[at:]
            case 4:
                del mutant[at:end]
            case 5:
                other = rng.choice(samples)
                start = rng.randint(0, len(other))
                mutant[at:at] = other[start : start + end - at]
            case 6 if at < size:  # one more element in an array of msgpack, as a newer version would send it
                mutant[at] = (mutant[at] + 1) % 256
                mutant += rng.choice(TOKENS)
            case _:
                mutant[at : at + rng.randint(0, 1)] = rng.choice(TOKENS)
    return bytes(mutant)


def damage(data: bytes, rng: random.Random) -> bytes:
    """What a disk does to a file: it flips a bit, or loses a sector or the end. No byte moves."""
    mutant, at = bytearray(data), rng.randrange(len(data))
    sector = slice(at - at % 512, at - at % 512 + 512)
    match rng.randrange(10):
        case 0:
            del mutant[at:]
        case 1:
            mutant[sector] = rng.choice((bytes(512), rng.randbytes(512)))[: len(mutant[sector])]
        case _:
            mutant[at] ^= 1 << rng.randrange(8)
    return bytes(mutant)


def fuzz(decoder: Decoder, inputs: int, seed: int = 0) -> Result:
    rng, result = random.Random(seed), Result()
    values = [decoder.decode(sample) for sample in decoder.samples]
    assert all(map(decoder.is_right, decoder.samples, values)), "a sample is not valid"
    assert not decoder.repair or all(decoder.repair(each) == each for each in decoder.samples), "`repair` is wrong"
    handler = signal.signal(signal.SIGVTALRM, _raise_hang)
    try:
        for _ in range(max(1, inputs // decoder.cost)):
            sample = rng.choice(decoder.samples)
            data = damage(sample, rng) if decoder.is_file else mutate(sample, decoder.samples, rng)
            _try(decoder, data, values if decoder.has_checksum else None, result)
            if decoder.repair is not None:
                result.repaired += 1
                _try(decoder, decoder.repair(data), None, result)
            if "hang" in result.failures:
                break
    finally:
        signal.signal(signal.SIGVTALRM, handler)
    return result


def _try(decoder: Decoder, data: bytes, allowed: list[object] | None, result: Result) -> None:
    result.inputs += 1
    try:
        signal.setitimer(signal.ITIMER_VIRTUAL, HANG_S)
        signal.setitimer(signal.ITIMER_PROF, HANG_IN_C_S)
        try:
            value = decoder.decode(data)
            is_right = decoder.is_right(data, value) and (allowed is None or value in allowed)
        finally:
            signal.setitimer(signal.ITIMER_VIRTUAL, 0)
            signal.setitimer(signal.ITIMER_PROF, 0)
    except decoder.errors:
        result.refused += 1
    except Hang:
        result.failures.setdefault("hang", repr(data[:200]))
    except Exception as error:
        result.failures.setdefault(f"crash with {type(error).__name__}", f"{error!s:.100}: {data[:200]!r}")
    else:
        if not is_right:
            result.failures.setdefault("wrong value", f"{value!r:.200} from {data[:200]!r}")


def _raise_hang(*_: object) -> NoReturn:
    raise Hang


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("names", nargs="*", metavar="NAME", help="only these decoders")
    parser.add_argument("--inputs", type=int, default=20_000, help="for each decoder; slow ones get a part")
    parser.add_argument("--seed", type=int, default=0)
    options = parser.parse_args()
    if not DECODERS.keys() >= set(options.names):
        parser.error(f"the decoders are: {', '.join(DECODERS)}")
    faulthandler.enable()
    faulthandler.register(signal.SIGPROF, chain=True)
    print(f"{'decoder':24} {'inputs':>9} {'repaired':>9} {'refused':>9} {'failures':>9}")
    results = []
    for name in options.names or DECODERS:
        result = fuzz(DECODERS[name](), options.inputs, options.seed)
        results.append(result)
        counts = (result.inputs, result.repaired, result.refused, len(result.failures))
        print(f"{name:24}", *(f"{count:9,}" for count in counts), flush=True)
        for kind, example in result.failures.items():
            print(f"    {kind}: {example}")
    failures = sum(len(result.failures) for result in results)
    print(f"{len(results)} decoders, {sum(result.inputs for result in results):,} inputs, {failures} failures")
    sys.exit(bool(failures))


if __name__ == "__main__":
    main()
