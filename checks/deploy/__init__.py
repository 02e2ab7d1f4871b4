"""Checks of the installation, and of the files in deploy/."""
