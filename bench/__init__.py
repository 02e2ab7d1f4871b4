"""Programs that measure speed and size."""

from pathlib import Path

# The modules of these folders were here in earlier releases, so `python -m bench.NAME` finds them too.
__path__ += [str(Path(__file__).parent.with_name(folder)) for folder in ("checks", "harness")]
