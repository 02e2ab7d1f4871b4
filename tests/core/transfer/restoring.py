"""Puts the parts of a restored collection together, as an owner does."""

from ringwise.core.transfer import older_restores


def assembled(parts):
    assembly = None
    for part in parts:
        assembly, _ = older_restores.checked(bytearray(part), assembly)
    return assembly.record()
