"""Calls any of several coordinators: first the one that will most likely answer, then the next, until one answers or
the time is up. If a coordinator names the leader, that one is called next.

A call with a single request is repeated. Writes have a request id, so that the cluster carries them out only once.
"""

from __future__ import annotations

import ipaddress
import random
import threading
import time
from typing import Any, Callable, Iterable, Iterator

import grpc

from pvc.connections import Connection
from pvc.deadline import Deadline
from pvc.errors import CallError, call_error, of_rpc
from pvc.method import Method
from pvc.takeover import LEADER_HINT, Takeover

# The DNS name in every node's certificate. This is the only way to identify a server that grpcio supports. It checks
# only that the certificate has this name and is signed by the cluster's own CA. Administrators' certificates do not
# have this name.
TLS_NAME = "pvc-coordinator"
# Maximum number of known coordinators, including those learned from leader hints.
KNOWN_MAX = 16
BACK_OFF_FIRST = 0.1
# An election takes up to a second.
BACK_OFF_MAX = 0.4
# Before a call is repeated that an overloaded cluster has refused.
BUSY_PAUSE_FIRST = 0.2
BUSY_PAUSE_MAX = 2.0
# A coordinator may show no sign of life for this part of the remaining time, but at least ATTEMPT_MIN seconds.
ATTEMPT_PART = 0.25
ATTEMPT_MIN = 2.0
# Seconds for which a stream without initial metadata may still turn out to be refused.
REFUSAL_TIMEOUT = 0.2
ANSWER_BYTES_MAX = 256 << 20
# Larger requests are pieces of uploads. A probe would wait behind them.
PROBED_BYTES_MAX = 64 << 10

# The texts with which grpcio 1.51 to 1.85 reports a refused certificate. If a future release uses other texts, such a
# server is treated like an unreachable one and contacted again until the deadline.
UNTRUSTED = ("certificate verify failed", "CERTIFICATE_VERIFY_FAILED", "Peer name", "Hostname Verification")

OPTIONS = [
    ("grpc.ssl_target_name_override", TLS_NAME),
    ("grpc.max_receive_message_length", ANSWER_BYTES_MAX),
    ("grpc.keepalive_time_ms", 10_000),
    ("grpc.keepalive_timeout_ms", 5_000),
    ("grpc.keepalive_permit_without_calls", 1),
    ("grpc.http2.max_pings_without_data", 0),
    ("grpc.initial_reconnect_backoff_ms", 100),
    ("grpc.min_reconnect_backoff_ms", 2_000),
    ("grpc.max_reconnect_backoff_ms", 2_000),
    # Retries and proxies are handled here or not used at all.
    ("grpc.enable_retries", 0),
    ("grpc.enable_http_proxy", 0),
]


class Coordinators:
    """The known coordinators, and which of them answer. Threads can share it."""

    def __init__(self, connection: Connection) -> None:
        self._credentials = grpc.ssl_channel_credentials(connection.ca, connection.key, connection.certificate)
        self._metadata = (("authorization", f"Bearer {connection.token}"),) if connection.token else ()
        self._lock = threading.Lock()
        self._channels = dict.fromkeys(connection.coordinators)
        self._good: str | None = None
        self._leader: str | None = None
        self._takeover = Takeover(self._channel, lambda: self._order(leader=False), self._metadata, self._succeeded)

    @property
    def leader(self) -> str | None:
        """The leader's last known address."""
        return self._leader

    def close(self) -> None:
        with self._lock:
            channels = [channel for channel in self._channels.values() if channel]
            self._channels = dict.fromkeys(self._channels)
        for channel in channels:
            channel.close()

    def unary(self, method: Method, request: Any, deadline: Deadline) -> Any:
        """Sends a request and returns the answer. Repeats the request, unless it is still running."""
        # A slow follower can look dead, so a call leaves one only once.
        may_leave = method.leader or request.ByteSize() <= PROBED_BYTES_MAX

        def attempt(address: str, seconds: float) -> Any:
            nonlocal may_leave
            channel = self._channel(address)
            send = channel.unary_unary(method.path, method.request.SerializeToString, method.answer.FromString)
            call = send.future(request, timeout=deadline.limit - time.monotonic(), metadata=self._metadata)
            try:
                led = None if may_leave else self._leader == address
                self._takeover.cancel_if_dead(call, address, led, seconds, deadline.extend)
                may_leave = method.leader
                answer = call.result()
            except grpc.FutureCancelledError:
                raise call from None
            finally:
                call.cancel()
            self._learn(call.initial_metadata(), call.trailing_metadata())
            return answer

        return self._tour(method.leader, deadline, attempt)

    def stream(self, method: Method, request: Any, timeout: float, lasting: float | None = None) -> grpc.Call:
        """Opens a stream of answers, and returns the call. It must begin within `timeout`, and end within `lasting`."""

        def attempt(address: str, seconds: float) -> Any:
            channel = self._channel(address)
            call = channel.unary_stream(method.path, method.request.SerializeToString, method.answer.FromString)
            opened = self._opened(call(request, timeout=lasting, metadata=self._metadata), seconds)
            self._takeover.guard_stream(opened, address, self._leader == address)
            return opened

        return self._tour(method.leader, Deadline(timeout), attempt)

    def both_ways(self, method: Method, requests: Iterator[Any], timeout: float) -> grpc.Call:
        """Opens a stream in both directions. The caller's messages can't be sent twice, so only the first coordinator
        that can be reached gets them.
        """

        def attempt(address: str, seconds: float) -> Any:
            channel = self._channel(address)
            try:
                grpc.channel_ready_future(channel).result(seconds)
            except grpc.FutureTimeoutError:
                return None
            call = channel.stream_stream(method.path, method.request.SerializeToString, method.answer.FromString)
            return self._opened(call(requests, metadata=self._metadata), seconds)

        return self._tour(method.leader, Deadline(timeout), attempt, once=True)

    def _opened(self, call: grpc.Call, seconds: float) -> grpc.Call:
        """Waits for the initial metadata: then the stream has begun."""
        timer = threading.Timer(seconds, call.cancel)
        timer.daemon = True
        timer.start()
        try:
            metadata = call.initial_metadata()
        finally:
            timer.cancel()
        # A refusal has no initial metadata, and grpcio may report that a moment before the status.
        ended = threading.Event()
        if not metadata and call.add_callback(ended.set):
            ended.wait(REFUSAL_TIMEOUT)
        # A refused stream has already ended. A successful one may have ended too, with answers that were not read yet.
        if not call.is_active() and call.code() is not grpc.StatusCode.OK:
            raise call
        # Use the initial metadata, because reading the trailing metadata would wait for the end of the stream.
        self._learn(metadata)
        return call

    def _tour(
        self, leader: bool, deadline: Deadline, attempt: Callable[[str, float], Any], once: bool = False
    ) -> Any:
        asked: set[str] = set()
        troubles: dict[str, _Trouble] = {}
        rounds, busy_pause = 0, BUSY_PAUSE_FIRST
        while True:
            address = next((one for one in self._order(leader) if one not in asked), None)
            if address is None:
                pause = min(BACK_OFF_MAX, BACK_OFF_FIRST * 2 ** min(rounds, 8)) * random.uniform(0.5, 1)
                hopeless = all(trouble.untrusted for trouble in troubles.values())
                if hopeless or not deadline.has_time_after(pause):
                    raise _failure(troubles, deadline.budget)
                time.sleep(pause)
                rounds += 1
                asked.clear()
                continue
            left = deadline.at - time.monotonic()
            try:
                answer = attempt(address, min(left, max(left * ATTEMPT_PART, ATTEMPT_MIN)))
            except grpc.RpcError as error:
                self._learn(error.initial_metadata(), error.trailing_metadata())
                trouble = _Trouble.of(error)
                if trouble is None:
                    refusal = of_rpc(error)
                    if refusal.rule != "busy" or once or not deadline.has_time_after(busy_pause):
                        raise refusal from None
                    time.sleep(busy_pause * random.uniform(0.5, 1))
                    busy_pause = min(BUSY_PAUSE_MAX, busy_pause * 2)
                    continue
                spent = once
            else:
                if answer is not None:
                    self._good = address
                    return answer
                trouble = _Trouble(grpc.StatusCode.UNAVAILABLE, "could not be reached")
                spent = False
            self._forget(address)
            asked.add(address)
            troubles[address] = trouble
            if spent or time.monotonic() >= deadline.at:
                raise _failure(troubles, deadline.budget)

    def _order(self, leader: bool) -> list[str]:
        """All addresses, in the order in which they are called."""
        with self._lock:
            first = [self._leader] if leader and self._leader else []
            first += [self._good] if self._good else []
            return list(dict.fromkeys([*first, *self._channels]))

    def _channel(self, address: str) -> grpc.Channel:
        with self._lock:
            channel = self._channels.get(address)
            if channel is None:
                channel = grpc.secure_channel(_target(address), self._credentials, OPTIONS)
                if address in self._channels or len(self._channels) < KNOWN_MAX:
                    self._channels[address] = channel
            return channel

    def _forget(self, address: str) -> None:
        """Does not call this address first any more."""
        if self._good == address:
            self._good = None
        if self._leader == address:
            self._leader = None

    def _succeeded(self, address: str, metadata: Iterable[tuple[str, str]]) -> None:
        """The metadata names a leader other than this silent coordinator."""
        self._forget(address)
        self._learn(metadata)
        with self._lock:
            # It is called last from now on.
            if address in self._channels:
                self._channels[address] = self._channels.pop(address)

    def _learn(self, *metadata: Iterable[tuple[str, str]] | None) -> None:
        for key, value in (pair for pairs in metadata for pair in pairs or ()):
            if key == LEADER_HINT and value.rpartition(":")[0]:
                self._leader = value


class _Trouble:
    """Why one coordinator did not answer."""

    def __init__(
        self, code: grpc.StatusCode, detail: str, untrusted: bool = False, answer: CallError | None = None
    ) -> None:
        self.code = code
        self.detail = detail
        # The server's certificate was not accepted. Trying again does not help.
        self.untrusted = untrusted
        # The coordinator has answered that it cannot serve the request now.
        self.answer = answer

    @classmethod
    def of(cls, error: grpc.RpcError) -> _Trouble | None:
        """None: the coordinator has answered, and another one would give the same answer."""
        code, detail = error.code(), error.details() or ""
        if code is grpc.StatusCode.DEADLINE_EXCEEDED:
            return cls(code, "did not answer")
        # A timer or a takeover has cancelled the call. If the user cancels a call, nobody waits for this result.
        if code is grpc.StatusCode.CANCELLED:
            return cls(grpc.StatusCode.DEADLINE_EXCEEDED, "did not answer")
        # A connection keeps the address of a coordinator that has become a hypervisor.
        if code is grpc.StatusCode.PERMISSION_DENIED and of_rpc(error).rule == "no-coordinator-here":
            return cls(grpc.StatusCode.UNAVAILABLE, "is not a coordinator")
        if code is not grpc.StatusCode.UNAVAILABLE:
            return None
        said = of_rpc(error)
        if said.rule:
            return cls(code, said.detail, answer=said)
        return cls(code, detail, untrusted=any(words in detail for words in UNTRUSTED))


def _failure(troubles: dict[str, _Trouble], budget: float) -> CallError:
    """The exception for the caller when the time is up."""
    told = [trouble.answer for trouble in troubles.values() if trouble.answer]
    if told:
        return told[-1]
    reasons = "; ".join(f"{address}: {trouble.detail}" for address, trouble in troubles.items())
    if troubles and all(trouble.untrusted for trouble in troubles.values()):
        return call_error(grpc.StatusCode.UNAUTHENTICATED, f"no coordinator can be trusted: {reasons}")
    silent = any(trouble.code is grpc.StatusCode.DEADLINE_EXCEEDED for trouble in troubles.values())
    code = grpc.StatusCode.DEADLINE_EXCEEDED if silent else grpc.StatusCode.UNAVAILABLE
    return call_error(code, f"no coordinator answered within {budget:.1f} s: {reasons or 'none is known'}")


def _target(address: str) -> str:
    """The address in gRPC's form. Without a scheme, gRPC would take the host name for one."""
    host, _, _ = address.rpartition(":")
    try:
        version = ipaddress.ip_address(host.strip("[]")).version
    except ValueError:
        return f"dns:///{address}"
    return f"ipv{version}:{address}"
