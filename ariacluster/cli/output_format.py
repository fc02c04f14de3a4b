"""The values of `--output`. They are kept out of `output.py`, because `--help` needs them and must not import rich."""

from typing import Literal

OutputFormat = Literal["table", "json", "ndjson"]
"""`table` is for people. For scripts, `json` prints one document, and `ndjson` prints one object per line."""
