"""`python -m bench`: the table beside Redis."""

from bench.compare import main

main()
