"""Skips the values for which Ringwise has no type, so that the keys behind them can be read. All functions raise RdbError."""

from __future__ import annotations

from base64 import urlsafe_b64encode

from ringwise.core.data.rdb.primitives import RdbError, Reader, require

KEY_METADATA = 243  # in Redis, it may come before the type of a value


def skip_module_value(reader: Reader) -> str:
    """Skips the value of a Redis module, and returns the name of its type: nine characters in the first 54 bits of its id."""
    name = urlsafe_b64encode(reader.number().to_bytes(8))[:9].decode()
    _skip_module_fields(reader)
    return name


def skip_key_metadata(reader: Reader) -> None:
    reader.dropped.add("the metadata that modules have attached to keys")
    for _ in reader.counted():
        reader.take(4)  # its class
        _skip_module_fields(reader)


def skip_array(reader: Reader) -> str:
    """Skips a value of Redis's array type, and returns the name of that type."""
    elements = reader.counted()
    if reader.number():
        reader.number()  # where ARINSERT goes on
    for _ in elements:
        _index = reader.number()
        tag = reader.number()
        require(tag <= 3, "an element of an array has an unknown encoding")
        if tag in (1, 2):  # an integer or a double
            reader.take(8)
        else:
            reader.string()
    return "array"


def _skip_module_fields(reader: Reader) -> None:
    while tag := reader.number():
        match tag:
            case 1 | 2:  # signed or not
                reader.number()
            case 3:  # a float
                reader.take(4)
            case 4:  # a double
                reader.take(8)
            case 5:
                reader.string()
            case _:
                raise RdbError("a field of a module has an unknown encoding")
