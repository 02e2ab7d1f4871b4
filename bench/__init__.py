"""Programs that measure speed and size."""
