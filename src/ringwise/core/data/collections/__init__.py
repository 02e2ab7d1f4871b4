"""Large collections as B+trees of pages (V4). Only this package knows the bytes of a page and of a head."""
