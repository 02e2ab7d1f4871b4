"""What the programs with default settings share: their task, and their command line.

PROGRAM send FIRST END    sends the tasks with these numbers
PROGRAM count END         prints how many tasks the library knows to have succeeded
"""

import os
import sys
import time
from pathlib import Path

TASK_S = 0.1
RESULTS_S_MAX = 10.0  # from the end of the last task until its worker has stored the result


def note(number):
    """Does not end while the file `hold` exists."""
    runs = Path(os.environ["RUNS"])
    while runs.with_name("hold").exists():
        time.sleep(0.02)
    time.sleep(TASK_S)
    with runs.open("a") as file:
        file.write(f"{number}\n")


def main(send, has_succeeded):
    numbers = range(*map(int, sys.argv[2:]))
    if sys.argv[1] == "send":
        for number in numbers:
            send(number)
        return
    end_s, left = time.monotonic() + RESULTS_S_MAX, numbers
    while (left := [number for number in left if not has_succeeded(number)]) and time.monotonic() < end_s:
        time.sleep(0.2)
    print(len(numbers) - len(left))
