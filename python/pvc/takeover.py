"""Ends a call whose coordinator has lost its power. Such a connection shows no error, and the call may simply be slow.
So the call is given up only if its coordinator answers nothing else either, while another one names a different leader.
"""

from __future__ import annotations

import queue
import threading
from collections.abc import Callable, Iterable

import grpc

# Metadata key of an answer that contains the leader's address (host:port).
LEADER_HINT = "pvc-leader"
# How long a call runs before its coordinator is probed, and how long a probe may take.
PROBE_AFTER = 0.75
PROBE_AGAIN_MAX = 5.0
# The leader refuses a watch of no task at once, and its refusal names it.
PROBE = "/pvc.v1.TaskService/WatchTask"

Metadata = Iterable[tuple[str, str]]


class Takeover:
    """`addresses` lists the coordinators. `learn` is given the metadata that names another leader."""

    def __init__(
        self,
        channel: Callable[[str], grpc.Channel],
        addresses: Callable[[], list[str]],
        credentials: Metadata,
        learn: Callable[[Metadata], None],
    ) -> None:
        self._channel = channel
        self._addresses = addresses
        self._credentials = credentials
        self._learn = learn

    def cancel_if_dead(self, call: grpc.Future, address: str) -> None:
        """Returns when the call to this address has ended."""
        ended = threading.Event()
        call.add_done_callback(lambda _: ended.set())
        pause = PROBE_AFTER
        while not ended.wait(pause):
            if self._is_alive(address, call):
                pause = min(PROBE_AGAIN_MAX, pause * 2)
            elif self._has_successor(address):
                call.cancel()
                return
            else:
                pause = PROBE_AFTER / 3

    def _probe(self, address: str) -> grpc.Future:
        return self._channel(address).unary_unary(PROBE).future(b"", timeout=PROBE_AFTER, metadata=self._credentials)

    def _is_alive(self, address: str, call: grpc.Future) -> bool:
        return self._probe(address).code() is not grpc.StatusCode.DEADLINE_EXCEEDED or call.done()

    def _has_successor(self, address: str) -> bool:
        probes = [self._probe(other) for other in self._addresses() if other != address]
        ended: queue.Queue[grpc.Call] = queue.Queue()
        for probe in probes:
            probe.add_done_callback(ended.put)
        for _ in probes:
            probe = ended.get()
            metadata = [*(probe.initial_metadata() or ()), *(probe.trailing_metadata() or ())]
            if dict(metadata).get(LEADER_HINT, address) != address:
                self._learn(metadata)
                return True
        return False
