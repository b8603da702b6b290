"""The worker's side of workflows. The contract is docs/reference/workflow-protocol.md.

`run` has the methods of a job, and `scheduler` the order in which they end. `journal` and `link`
talk to the cluster. The other modules are parts of the scheduler.
"""
