"""The values that all programs know, such as tasks, members and settings, with their validation and parsers.

Entry point: `task.py`; `task_validation.py` checks a new task.

Invariants:
- Values are frozen, and functions have no clock, randomness, logging or IO.
- Parsers take linear time on any input. `tests/unit/test_linear_time.py` finds and runs them.
- `file_names.split_path` alone decides which paths are valid. Nothing is published that it would refuse to read or delete.
"""
