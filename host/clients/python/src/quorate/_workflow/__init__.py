"""The replay engine of workflows. The contract is docs/reference/workflow-protocol.md.

`run` has the methods of a job, and `scheduler` the order in which they end. `journal` reaches
the cluster through `link`, which is only an interface. `engine` has what all attempts share. The
other modules are parts of the scheduler.

Nothing here may import the HTTP client, even indirectly, so that the engine can run in a sandbox.
"""
