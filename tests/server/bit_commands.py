"""Random bit commands, for the comparison with Redis."""

KEYS = [b"bits", b"{bits}1", b"{bits}2", b"bits", b"{bits}1", b"a", b"n", b"s"]
BAD = [b"", b"x", b"-1", b"01", b"#", b"#-1", b"4294967296", b"#4294967296", b"9223372036854775808"]


def random_bit_command(rng):
    def mostly(*good):
        return rng.choice(good if rng.random() < 0.96 else BAD)

    def number(least, most):
        return mostly(b"%d" % rng.randint(least, most))

    def access():
        sign, width = rng.choice(b"iu"), rng.choice([1, 4, 8, 16, 63, 64, rng.randint(0, 65)])
        kind = mostly(*[b"%c%d" % (sign, width)] * 20, b"I8", b"U8")
        offset = rng.choice([number(0, 100), b"#" + number(0, 9)])
        action = rng.choice([b"GET", b"set", b"INCRBY", b"incrby", b"OVERFLOW"])
        # Near -2^63, an overflow in Redis's own sums makes SET saturate at the wrong end.
        edge = rng.choice([1, -1]) * 2 ** rng.randint(0, 62 if action == b"set" else 63) + rng.randint(-1, 1)
        if action == b"OVERFLOW":
            return [action, mostly(b"wrap", b"SAT", b"FAIL")]
        return [
            mostly(action),
            kind,
            offset,
            *([] if action == b"GET" else [rng.choice([number(-200, 200), b"%d" % edge])]),
        ]

    key, sources = rng.choice(KEYS), rng.choices(KEYS, k=rng.randint(1, 3))
    reach = rng.choice([3, 12, 100])
    span = [number(-reach, reach), number(-reach, reach), mostly(b"BIT", b"bit", b"BYTE"), b"x"]
    span = span[: rng.choice([0, 1, 2, 2, 3, 3, 3, 3, 4])]
    fields = [word for _ in range(rng.randint(0, 5)) for word in access()]
    command = rng.choice(
        [
            [b"SETBIT", key, number(0, 100), number(0, 1)], [b"GETBIT", key, mostly(number(0, 100), b"4294967295")],
            [b"BITCOUNT", key, *span], [b"BITCOUNT", key, *span], [b"BITPOS", key, number(0, 1), *span],
            [b"BITPOS", key, number(0, 1), *span], [b"BITOP", mostly(b"AND", b"or", b"XOR", b"NOT"), key, *sources],
            [b"BITFIELD", key, *fields], [b"BITFIELD", key, *fields], [b"BITFIELD_RO", key, *access()], [b"GET", key],
            [b"SET", key, bytes(rng.choices([0, 255, rng.randrange(256)], k=rng.randint(0, 4)))],
            rng.choice([[b"DEL", key], [b"EXPIRE", key, b"1000000"], [b"PERSIST", key], [b"SADD", b"s", b"m1"], [b"INCR", b"n"]]),
        ]
    )  # fmt: skip
    return command[: rng.randint(1, len(command))] if rng.random() < 0.05 else command
