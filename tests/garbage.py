"""A node runs Python's collector very seldom (runtime/memory.py), so work that repeats must leave no reference cycles."""

import gc


def survivors(kind, work):
    """Returns how many more objects of this type there are after the work, without the collector."""

    def count():
        return sum(type(each) is kind for each in gc.get_objects())

    gc.disable()
    try:
        before = count()
        work()
        return count() - before
    finally:
        gc.enable()
