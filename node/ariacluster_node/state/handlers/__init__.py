"""The functions that apply commands to the replicated state. The commands are defined in `state/commands/`.

Entry point: `state_machine.apply` looks a command up in the `HANDLERS` table of one of these modules.

Invariants:
- A handler takes the state, the command and `at`, the proposer's time in ms since the epoch. A handler of a command about an
  existing task also takes that task.
- A handler returns None if the command took effect, or a `Refusal` that says why nothing changed.
"""
