"""Sizes as people read them."""


def size_text(size: int) -> str:
    """Returns a number of bytes in a readable form, such as "1.25 GB"."""
    for unit, scale in (("TB", 1e12), ("GB", 1e9), ("MB", 1e6), ("kB", 1e3)):
        if size >= 0.9995 * scale:  # what would round to 1000 of the smaller unit
            return f"{size / scale:.3g} {unit}"
    return f"{size} bytes"
