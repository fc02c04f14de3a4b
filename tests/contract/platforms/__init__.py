"""Real nodes on loopback, tested with nothing that only Linux has. They also run under Wine, on Windows and on macOS."""
