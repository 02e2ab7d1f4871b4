"""`python -m bench`: the table beside Kvrocks and Redis."""

from bench.capacity import main

main()
