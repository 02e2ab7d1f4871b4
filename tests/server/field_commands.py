"""Random commands on hashes whose fields expire."""

KEYS, NAMES = ["{k}a", "{k}b"], ["a", "b", "c", "d", "fields", "EX"]


def random_field_command(rng, times_s):
    """A line. `times_s` are Unix times that are still to come."""
    key, names, at_s = rng.choice(KEYS), rng.choices(NAMES, k=rng.randint(1, 4)), rng.choice([*times_s, *times_s, 1])
    fields = f"FIELDS {len(names)} {' '.join(names)}"
    pairs = f"fields {len(names)} {' '.join(f'{name} {rng.randrange(9)}' for name in names)}"
    condition, time = rng.choice(["", "", "NX", "xx", "GT", "LT"]), rng.choice([f"EXAT {at_s}", f"pxat {at_s}001"])
    usual = [
        f"HEXPIREAT {key} {at_s} {condition} {fields}", f"HPEXPIREAT {key} {at_s}001 {fields} {condition}",
        f"HPERSIST {key} {fields}", f"HEXPIRETIME {key} {fields}", f"HPEXPIRETIME {key} {fields}",
        f"HGETEX {key} {rng.choice([time, time, 'PERSIST', ''])} {fields}", f"HSETEX {key} {pairs} {time}",
        f"HSETEX {key} {rng.choice(['', 'FNX', 'fxx'])} {rng.choice([time, 'KEEPTTL', ''])} {pairs}",
        f"HSET {key} {names[0]} 5", f"HINCRBY {key} {names[0]} 2", f"HLEN {key}", f"HMGET {key} {' '.join(NAMES)}",
    ]  # fmt: skip
    other = KEYS[key == KEYS[0]]
    rare = [
        f"HGETDEL {key} {fields}", f"HDEL {key} {names[0]}", f"HEXPIRE {key} 0 {condition} {fields}", f"EXISTS {key}",
        f"HSETNX {key} {names[0]} 1", f"HINCRBYFLOAT {key} {names[0]} 1", f"HSTRLEN {key} {names[0]}", f"TYPE {key}",
        f"COPY {key} {other} REPLACE", f"RENAME {key} {other}", f"DEL {key}", f"HEXISTS {key} {names[0]}",
        f"EXPIREAT {key} 5000000000", f"EXPIRETIME {key}",
    ]  # fmt: skip
    return rng.choice(usual * 3 + rare)


def spoiled(rng, line):
    """With a word more, less, or changed."""
    words, other = line.split(), ["0", "-1", "x", "2", "FIELDS", "NX", "FNX", "PERSIST", "KEEPTTL", "EXAT", str(2**46)]
    at = rng.randint(2, len(words))
    words[at : at + rng.randint(0, 1)] = rng.choices(other, k=rng.randint(0, 1))
    return " ".join(words)
