"""The base of the generated methods."""

from typing import Any, NamedTuple, Optional


class Method(NamedTuple):
    """One public method."""

    # The path, such as "/pvc.v1.VmService/ListVms".
    path: str
    # The classes of its messages.
    request: Any
    answer: Any
    # Whether only the leader serves it. Then the leader is asked first.
    leader: bool


class Caller:
    """How the generated methods make their calls. `pvc.Client` implements it."""

    def _unary(self, method: Method, request: Any, timeout: Optional[float]) -> Any:
        raise NotImplementedError

    def _stream(self, method: Method, request: Any, timeout: Optional[float]) -> Any:
        raise NotImplementedError

    def _both_ways(self, method: Method, requests: Any, timeout: Optional[float]) -> Any:
        raise NotImplementedError

    def _watch(self, method: Method, request: Any, timeout: Optional[float]) -> Any:
        raise NotImplementedError
