"""The exceptions that the harness raises and that tests tell apart."""


class Refused(Exception):
    """An error reply."""


class WaitTimeoutError(TimeoutError):
    """`wait_for` reached its deadline. Like a socket's timeout it is an OSError, so a handler of connection errors must pass it on."""
