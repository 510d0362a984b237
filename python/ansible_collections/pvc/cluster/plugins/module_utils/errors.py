"""What can go wrong. Users read these messages, so none may contain the token."""

from __future__ import annotations


class PvcError(Exception):
    """The base of all errors of this collection."""


class SettingError(PvcError):
    """An option is missing or can't be used, such as the gateway's address, the token or the CA's file."""


class UnreachableError(PvcError):
    """No answer has arrived."""


class AnswerError(PvcError):
    """The answer is not one of PVC's API."""


class RefusedError(PvcError):
    """The cluster has refused a request. `rule` is the stable name of the reason."""

    def __init__(self, status: int, rule: str, message: str, advice: str) -> None:
        text = message if f"[{rule}]" in message else f"{message} [{rule}]"
        super().__init__(text if advice in message else f"{text}; {advice}")
        self.status, self.rule = status, rule


class FailedError(PvcError):
    """The cluster has accepted a request, and then a task, a volume or the guest has failed."""


class TimeIsUpError(PvcError):
    """What was waited for has not happened in time. The cluster goes on with it."""
