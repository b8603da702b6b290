"""The worker's side of workflows. The contract is docs/reference/workflow-protocol.md.

Each module uses only those before it: `dual`, `link`, `journal`, `waits`, `steps`, `run`.
"""
