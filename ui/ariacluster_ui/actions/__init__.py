"""Handlers for what users do on any page: ask in a dialog, send the request to the node, and report the result.

Entry point: the pages connect their buttons to these modules; `confirm_and_undo.py` runs the actions on tasks.

Invariants:
- Nothing is deleted by one click: removals wait some seconds, in which the user can undo them, and everything else that
  deletes data asks first.
"""
