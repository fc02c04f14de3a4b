"""The replicated state, and the commands that change it.

Entry point: `replica.py` holds this node's copy of the state and proposes commands. `commands/` defines the commands, and
`state_machine.py` applies them with the functions in `handlers/`. `queries/` answers questions about the state.

Invariants:
- `apply` never raises. A command takes effect completely, or is refused in the same way on all nodes.
- `apply` gives the same result on every Python version, so it uses neither `urllib.parse` nor Unicode tables.
- `apply` also gives the same result in every release. Rules that may change run before a command is proposed, and the command
  carries their result. A new command needs a new `COMMAND_VERSION`, and is refused until all nodes understand it.
- Repeating a proposal has no effect.
- Secrets of tasks are encrypted before they enter the log.
- Other code reads `replica.state` and proposes commands also without a leader; `replica_mode.py` says what is allowed.
- A reference to a node survives a rename or a reinstallation: a member keeps its former names and ids in `Member.aliases`.
"""
