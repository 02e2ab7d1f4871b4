"""N, the number of copies of a key, in a cluster with one data centre or several (T7).

    3                    three copies in every data centre
    {"eu": 3, "us": 2}   three in eu, two in us, and none elsewhere

Members that name no data centre have "" in the topology document. People call this data centre `default`.
"""

from typing import TypeAlias

import msgspec

Copies: TypeAlias = int | dict[str, int]

UNNAMED = "default"


def label_of(datacenter: str) -> str:
    return datacenter or UNNAMED


def datacenter_named(label: str) -> str:
    return "" if label == UNNAMED else label


def copies_in(n: Copies, datacenter: str) -> int:
    return n if isinstance(n, int) else n.get(datacenter, 0)


def least_copies(n: Copies) -> int:
    """Returns the fewest copies that a key has in the whole cluster, if there are enough members."""
    return n if isinstance(n, int) else sum(n.values())


def copies_text(n: Copies) -> str:
    """Formats N as `3` or `eu=3,us=2`."""
    return str(n) if isinstance(n, int) else ",".join(f"{label_of(name)}={count}" for name, count in n.items())


def parse_copies(text: str) -> Copies:
    """Parses N, the number of copies, from `3`, `eu=3,us=2` or `{"eu": 3, "us": 2}`. Raises ValueError for any other text."""
    try:
        if text.startswith("{"):
            counts = msgspec.json.decode(text, type=dict[str, int])
        elif "=" in text:
            counts = {name.strip(): int(count) for name, count in (pair.split("=") for pair in text.split(","))}
        else:
            return int(text)
    except (ValueError, msgspec.MsgspecError) as error:
        raise ValueError("N is a number, or a number for each data centre, such as eu=3,us=2") from error
    return {datacenter_named(label): count for label, count in sorted(counts.items()) if count}
