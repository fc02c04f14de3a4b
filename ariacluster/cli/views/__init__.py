"""Turn the API's resources into lines of text for the terminal.

Entry point: the commands call the module for the resource that they show, such as `task_view.py` for downloads.

Invariants:
- A view sends no requests. The command passes it everything that it shows.
"""
