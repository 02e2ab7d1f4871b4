"""Programs that check correctness. Each exits with 1 if a promise is broken. README.md lists them."""
