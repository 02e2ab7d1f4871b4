"""Checks that the decoders withstand damaged input."""
