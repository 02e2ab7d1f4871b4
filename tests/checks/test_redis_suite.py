"""Only the listed tests of Redis may fail, and only in the listed way."""

import pytest
from checks.compatibility.redis_suite import Expected, results_in, surprises

PASSED = "[ok]: adds (1 ms)\n" * 99
LISTED = "[err]: restores in tests/unit/a.tcl\nRESTORE is not served\n"


@pytest.mark.parametrize(
    ("output", "titles"),
    [
        (LISTED, []),
        (LISTED + "[err]: trims in tests/unit/a.tcl\nExpected 1\n", ["trims"]),
        ("[err]: has no file\n" + LISTED, ["has no file"]),
        ("[err]: restores in tests/unit/a.tcl\nExpected 1\n" + LISTED, ["restores"]),
        ("", ["restores"]),
    ],
)
def test_whatever_differs_from_the_list_is_named(output, titles):
    passed, failures = results_in(PASSED + output)
    found = surprises(failures, {"restores": Expected("not served", "a reason")})
    assert (passed, [line.partition(":")[0] for line in found]) == (99, titles)
