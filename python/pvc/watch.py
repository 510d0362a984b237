"""A watch that resumes after an interruption. If the interruption was too long, it begins again with a list.

It remembers what it has returned. So it repeats no object that has not changed, and reports what was deleted during the
interruption. A caller that applies all changes has the same objects as the cluster.
"""

from __future__ import annotations

import random
import threading
from typing import Any, Callable, Iterator, NamedTuple

import grpc

from pvc import v1
from pvc.errors import CallError, Compacted, of_rpc

BACK_OFF_FIRST = 0.1
BACK_OFF_MAX = 5.0
# Errors that would be the same after a retry.
FINAL = {
    grpc.StatusCode.INVALID_ARGUMENT,
    grpc.StatusCode.NOT_FOUND,
    grpc.StatusCode.PERMISSION_DENIED,
    grpc.StatusCode.UNAUTHENTICATED,
    grpc.StatusCode.UNIMPLEMENTED,
    grpc.StatusCode.FAILED_PRECONDITION,
}


class _Key(NamedTuple):
    """Not the uid: a rename has it twice, and a volume gets another one when it moves."""

    kind: str
    name: str


def _own(thing: Any) -> Any:
    if isinstance(thing, v1.AnyObject):
        # It looks empty if it has a kind that this version does not know.
        return next((value for _, value in thing.ListFields()), v1.Meta())
    return thing


def _meta(thing: Any) -> Any:
    own = _own(thing)
    return own if isinstance(own, v1.Meta) else own.meta


def _key(thing: Any) -> _Key:
    return _Key(_own(thing).DESCRIPTOR.name, _meta(thing).name)


class Watch:
    """An endless iterator over changes: `for change in client.watch_vms(): …`.

    Without `start_revision` it begins with all existing objects, as CREATED. With one (the `revision` of a list) it
    returns the changes after it, and raises `pvc.Compacted` if that revision is too old: then list again. Any thread
    can `cancel` it. The end of its `with` block ends it too.
    """

    def __init__(self, opened: Callable[[int], grpc.Call], start_revision: int, change: Any) -> None:
        # A function that opens the watch at a revision.
        self._opened = opened
        self._start = start_revision
        self._change = change
        self._field = next(field.name for field in change.DESCRIPTOR.fields if field.message_type)
        self._known: dict[_Key, Any] = {}
        self._call: grpc.Call = None
        self._over = threading.Event()
        self._changes = self._run()
        # All changes up to this revision were returned. 0 until the initial list is complete.
        self.revision = start_revision

    def __iter__(self) -> Watch:
        return self

    def __next__(self) -> Any:
        return next(self._changes)

    def __enter__(self) -> Watch:
        return self

    def __exit__(self, *_: object) -> None:
        self.cancel()

    def cancel(self) -> None:
        self._over.set()
        call = self._call
        if call is not None:
            call.cancel()

    def _run(self) -> Iterator[Any]:
        failures = 0
        while not self._over.is_set():
            try:
                self._call = self._opened(self.revision)
                if self._over.is_set():
                    self._call.cancel()
                telling = self.revision
                listed: set[_Key] = set()
                for message in self._call:
                    failures = 0
                    if message.kind == v1.CHANGE_KIND_BOOKMARK:
                        if self.revision == 0:
                            yield from self._gone(listed, message.revision)
                        self.revision = telling = message.revision
                        continue
                    if self.revision == 0:
                        listed.add(_key(getattr(message, self._field)))
                        yield from self._replaced(message)
                    elif message.revision > telling:
                        # The changes of the previous revision are complete now. The initial list is complete only at
                        # its bookmark.
                        self.revision, telling = telling, message.revision
                    if self._is_news(message):
                        yield message
            except grpc.RpcError as error:
                self._judge(of_rpc(error))
            except CallError as error:
                self._judge(error)
            pause = min(BACK_OFF_MAX, BACK_OFF_FIRST * 2 ** min(failures, 8))
            failures += 1
            self._over.wait(pause * random.uniform(0.5, 1))

    def _judge(self, error: CallError) -> None:
        if self._over.is_set():
            return
        if isinstance(error, Compacted):
            if self._start != 0:
                raise error
            self.revision = 0
        elif error.code in FINAL:
            raise error

    def _is_news(self, message: Any) -> bool:
        """Remembers a change. False: it was returned before."""
        thing = getattr(message, self._field)
        key = _key(thing)
        before = self._known.get(key)
        if message.kind == v1.CHANGE_KIND_DELETED:
            self._known.pop(key, None)
            return before is not None or self._start != 0
        if before == thing:
            return False
        self._known[key] = thing
        if before is not None:
            message.kind = v1.CHANGE_KIND_UPDATED
        elif self._start == 0:
            message.kind = v1.CHANGE_KIND_CREATED
        return True

    def _replaced(self, message: Any) -> Iterator[Any]:
        """The earlier object with the name of this listed one, as deleted."""
        thing = getattr(message, self._field)
        before = self._known.get(_key(thing))
        if before is not None and _meta(before).uid != _meta(thing).uid:
            yield self._deleted(_key(thing), message.revision)

    def _gone(self, listed: set[_Key], revision: int) -> Iterator[Any]:
        """The objects that are not in the new list any more, as deleted."""
        for key in [key for key in self._known if key not in listed]:
            yield self._deleted(key, revision)

    def _deleted(self, key: _Key, revision: int) -> Any:
        return self._change(kind=v1.CHANGE_KIND_DELETED, revision=revision, **{self._field: self._known.pop(key)})
