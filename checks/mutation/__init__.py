"""Checks that the tests notice small mistakes in the code."""
