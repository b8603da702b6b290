"""The part of a workflow that is Python's. The worker's core owns the journal and its order.

`run` has the methods of a job, `branches` the tasks and threads that wait for them, and `steps`
calls the functions. Nothing here may import the HTTP client, which a worker does not need.
"""
