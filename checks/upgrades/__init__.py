"""The earlier releases, and checks of the upgrade from them."""
