"""Puts the parts of a restored collection together, as an owner does."""

from ringwise.core.transfer import restore


def assembled(parts):
    assembly = None
    for part in parts:
        assembly, _ = restore._checked(bytearray(part), assembly)
    return assembly.record()
