"""The client."""

from __future__ import annotations

import threading
import time
import uuid
import warnings
import weakref
from typing import Any, Callable, Iterable, Iterator

import grpc

from pvc import v1
from pvc.connections import Connection
from pvc.coordinators import Coordinators
from pvc.deadline import Deadline
from pvc.errors import CallError, TaskFailed, call_error, of_rpc
from pvc.method import Method
from pvc.v1.api import METHODS, Api
from pvc.watch import FINAL, Watch

TIMEOUT = 30.0
# For a slow method while a coordinator works on it, unless the call has a timeout of its own.
SLOW_TIMEOUT = 600.0
# Seconds before the broken stream of a task is opened again.
FOLLOW_AGAIN_AFTER = 0.3


class Client(Api):
    """Calls a cluster through any of its coordinators. Threads can share it.

    `timeout` is the time limit in seconds for a call with all its attempts; for a stream, until it begins. Each call
    can have its own.
    """

    def __init__(self, connection: Connection, timeout: float = TIMEOUT) -> None:
        self._coordinators = Coordinators(connection)
        self._timeout = timeout
        self._watches: weakref.WeakSet[Watch] = weakref.WeakSet()
        self._watches_lock = threading.Lock()

    def __enter__(self) -> Client:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Ends all watches, streams and connections."""
        with self._watches_lock:
            # They would connect again.
            for watch in self._watches:
                watch.cancel()
        self._coordinators.close()

    @property
    def leader(self) -> str | None:
        """The leader's last known address (host:port), or None."""
        return self._coordinators.leader

    def iterate(self, method: Callable[..., Any], *args: Any, **kwargs: Any) -> Iterator[Any]:
        """All objects of a list, page by page: `client.iterate(client.list_vms, node="hv1")`."""
        while True:
            answer = method(*args, **kwargs)
            # The audit log lacks the entries of a coordinator that does not answer.
            for gap in getattr(answer, "gaps", ()):
                warnings.warn(gap, stacklevel=2)
            repeated = next(field for field in answer.DESCRIPTOR.fields if field.message_type)
            yield from getattr(answer, repeated.name)
            # The audit log has a cursor in place of a token.
            argument = "cursor" if hasattr(answer, "next_cursor") else "page_token"
            kwargs[argument] = getattr(answer, f"next_{argument}", "")
            if not kwargs[argument]:
                return

    def wait(
        self, task: v1.Task | str, *, timeout: float | None = None, progress: Callable[[v1.Task], object] | None = None
    ) -> v1.Task:
        """Waits until a task has ended, and returns its last state. `task` can also be the task's name.

        `progress` is called with each state before the end. Raises `pvc.TaskFailed` if the task did not succeed, and
        `pvc.DeadlineExceeded` after `timeout` seconds. The task then continues in the cluster.
        """
        name = task if isinstance(task, str) else task.meta.name
        deadline = None if timeout is None else time.monotonic() + timeout
        while True:
            states = self._states(name, deadline)
            try:
                for state in states:
                    if progress is not None:
                        progress(state)
                    if state.state != v1.TASK_STATE_RUNNING:
                        return _ended(state)
            except CallError as error:
                if error.code in FINAL:
                    raise
            finally:
                states.cancel()
            time.sleep(FOLLOW_AGAIN_AFTER)

    def _states(self, name: str, deadline: float | None) -> _Stream:
        left = None if deadline is None else deadline - time.monotonic()
        if left is not None and left <= 0:
            detail = "it has not ended within the timeout"
            raise call_error(grpc.StatusCode.DEADLINE_EXCEEDED, detail, subject=f"task/{name}")
        begin = self._timeout if left is None else min(self._timeout, left)
        request = v1.WatchTaskRequest(name=name)
        return _Stream(self._coordinators.stream(METHODS["watch_task"], request, begin, lasting=left))

    def _unary(self, method: Method, request: Any, timeout: float | None) -> Any:
        if "request_id" in method.request.DESCRIPTOR.fields_by_name and not request.request_id:
            request.request_id = str(uuid.uuid4())
        limit = SLOW_TIMEOUT if method.slow and timeout is None else 0
        return self._coordinators.unary(method, request, Deadline(self._time(timeout), limit))

    def _stream(self, method: Method, request: Any, timeout: float | None) -> _Stream:
        return _Stream(self._coordinators.stream(method, request, self._time(timeout)))

    def _both_ways(self, method: Method, requests: Iterable[Any], timeout: float | None) -> _Stream:
        return _Stream(self._coordinators.both_ways(method, iter(requests), self._time(timeout)))

    def _watch(self, method: Method, request: Any, timeout: float | None) -> Watch:
        def opened(revision: int) -> grpc.Call:
            again = method.request()
            again.CopyFrom(request)
            again.start_revision = revision
            return self._coordinators.stream(method, again, self._time(timeout))

        watch = Watch(opened, request.start_revision, method.answer)
        with self._watches_lock:
            self._watches.add(watch)
        return watch

    def _time(self, timeout: float | None) -> float:
        return self._timeout if timeout is None else timeout


def _ended(task: v1.Task) -> v1.Task:
    if task.state == v1.TASK_STATE_SUCCEEDED:
        return task
    state = v1.TaskState.Name(task.state).replace("TASK_STATE_", "").lower()
    raise TaskFailed(task, state)


class _Stream:
    """An iterator over the answers of a call. Raises exceptions of this package. Any thread can `cancel` it."""

    def __init__(self, call: grpc.Call) -> None:
        self._call = call
        self._over = False

    def __iter__(self) -> _Stream:
        return self

    def __next__(self) -> Any:
        try:
            return next(self._call)
        except grpc.RpcError as error:
            if self._over:
                raise StopIteration from None
            if self._call.cancelled():
                detail = "the stream was cut: its coordinator does not answer, or the client was closed"
                raise call_error(grpc.StatusCode.UNAVAILABLE, detail) from None
            raise of_rpc(error) from None

    def __enter__(self) -> _Stream:
        return self

    def __exit__(self, *_: object) -> None:
        self.cancel()

    def cancel(self) -> None:
        self._over = True
        self._call.cancel()
