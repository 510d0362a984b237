"""The exceptions of this package. All of them are subclasses of `pvc.Error`."""

from __future__ import annotations

import grpc

from pvc import details_pb2, v1

# The domain of google.rpc.ErrorInfo in the cluster's own errors.
DOMAIN = "pvc"
DETAILS = "grpc-status-details-bin"


class Error(Exception):
    """The base class of all exceptions of this package."""

    def __reduce__(self) -> tuple[object, ...]:
        """For multiprocessing. The default would call the subclass's `__init__` with the message alone."""
        return Exception.__new__, (type(self), *self.args), self.__dict__


class ConfigError(Error):
    """The connection can't be used. Nothing was sent."""


class TaskFailed(Error):
    """The task did not succeed. `task` is its last state."""

    def __init__(self, task: v1.Task, state: str) -> None:
        summary = f"{task.subject}: {task.kind} {state}: {task.message}".rstrip(": ")
        super().__init__(f"{summary}\n{task.output}" if task.output else summary)
        self.task = task


class CallError(Error):
    """A call failed: a coordinator refused it, or none answered."""

    def __init__(self, code: grpc.StatusCode, detail: str, rule: str = "", subject: str = "", help: str = "") -> None:
        self.code = code
        # The rule that has refused the call, such as "name-taken". Empty if no rule of the cluster was involved.
        self.rule = rule
        # The object, such as "vm/web1". May be empty.
        self.subject = subject
        # The reason, as a sentence.
        self.detail = detail
        # A command or a step that helps. May be empty.
        self.help = help
        super().__init__(self._sentence())

    def _sentence(self) -> str:
        text = f"{self.subject}: " if self.subject else ""
        text += self.detail or self.code.name
        if self.rule:
            text += f" [{self.rule}]"
        return f"{text}; {self.help}" if self.help else text


class NotFound(CallError):
    """The object does not exist."""


class AlreadyExists(CallError):
    """The name is taken."""


class Invalid(CallError):
    """The request is invalid."""


class Refused(CallError):
    """The object's state does not allow this."""


class Conflict(CallError):
    """The object does not have the revision `expected_revision`: it has changed."""


class Exhausted(CallError):
    """A limit is reached, or no node has room."""


class PermissionDenied(CallError):
    """The caller's role does not allow this."""


class Unauthenticated(CallError):
    """The cluster does not know the caller, or no coordinator has a valid certificate."""


class Compacted(CallError):
    """The watch begins at a revision that is too old: list again."""


class Unavailable(CallError):
    """No coordinator could be reached, or there is no leader. A write may have been carried out or not."""


class DeadlineExceeded(CallError):
    """There was no answer in time. A write may have been carried out or not."""


CLASSES = {
    grpc.StatusCode.NOT_FOUND: NotFound,
    grpc.StatusCode.ALREADY_EXISTS: AlreadyExists,
    grpc.StatusCode.INVALID_ARGUMENT: Invalid,
    grpc.StatusCode.FAILED_PRECONDITION: Refused,
    grpc.StatusCode.ABORTED: Conflict,
    grpc.StatusCode.RESOURCE_EXHAUSTED: Exhausted,
    grpc.StatusCode.PERMISSION_DENIED: PermissionDenied,
    grpc.StatusCode.UNAUTHENTICATED: Unauthenticated,
    grpc.StatusCode.OUT_OF_RANGE: Compacted,
    grpc.StatusCode.UNAVAILABLE: Unavailable,
    grpc.StatusCode.DEADLINE_EXCEEDED: DeadlineExceeded,
}


def call_error(code: grpc.StatusCode, detail: str, **parts: str) -> CallError:
    """The exception for a code."""
    return CLASSES.get(code, CallError)(code, detail, **parts)


def of_rpc(error: grpc.RpcError) -> CallError:
    """The exception for an error of grpcio."""
    info = _error_info(error) or details_pb2.ErrorInfo()
    said = info.metadata
    detail = said.get("detail", "") or error.details() or ""
    parts = {key: said.get(key, "") for key in ("subject", "help")}
    return call_error(error.code(), detail, rule=info.reason, **parts)


def _error_info(error: grpc.RpcError) -> details_pb2.ErrorInfo | None:
    for key, value in error.trailing_metadata() or ():
        if key != DETAILS:
            continue
        for detail in details_pb2.Status.FromString(value).details:
            if detail.type_url.endswith("/google.rpc.ErrorInfo"):
                info = details_pb2.ErrorInfo.FromString(detail.value)
                if info.domain == DOMAIN:
                    return info
    return None
