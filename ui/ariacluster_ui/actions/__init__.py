"""Handlers for what users do on any page: ask in a dialog, send the request to the node, and report the result.

Entry point: the pages connect their buttons to these modules; `confirm_and_undo.py` runs the actions on tasks.

Invariants:
- No single click deletes anything. A removal from the list waits some seconds, in which the user can undo it. Every other
  action that deletes data asks first.
"""
