"""The package's exceptions, which programs import from glockwork.locks."""


class LockError(Exception):
    """The lock could not be taken or kept."""

    __module__ = "glockwork.locks"


class LockBusy(LockError, TimeoutError):
    """Others held the lock for the whole timeout."""

    __module__ = "glockwork.locks"


class OwnLock(LockBusy):
    """The caller would wait for a lock that only it can release."""

    __module__ = "glockwork.locks"


class LockLost(LockError):
    """The lock was lost while it was held. Another holder may have it now."""

    __module__ = "glockwork.locks"


class AgentUnavailable(LockError):
    """No agent runs, it reaches no lock server, or the servers are recovering and cannot tell who has the lock."""

    __module__ = "glockwork.locks"
