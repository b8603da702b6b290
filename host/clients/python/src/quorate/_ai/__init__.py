"""What the integrations of agent libraries share. It imports none of those libraries."""

# The statuses with which providers refuse the content or the size of a request.
REFUSALS = (400, 413, 422)

# What the model is told of a tool call that has no result.
NOT_RUN = "The turn ended before this tool was run."
UNKNOWN = "The outcome is unknown: the turn ended during this call, which may have had its effect."
