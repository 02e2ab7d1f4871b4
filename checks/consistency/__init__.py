"""Checks that racing clients get correct answers."""
