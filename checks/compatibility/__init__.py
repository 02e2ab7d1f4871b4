"""Checks of programs and data that come from Redis."""
