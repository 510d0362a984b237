"""When a call is given up. A slow method may take minutes, but only while a coordinator shows that it is at work."""

import time


class Deadline:
    """It is `budget` seconds away, and can be extended up to `limit` seconds."""

    def __init__(self, budget: float, limit: float = 0) -> None:
        self.budget = budget
        self.at = time.monotonic() + budget
        self.limit = self.at + max(0, limit - budget)

    def has_time_after(self, pause: float) -> bool:
        """Whether another attempt can follow this pause. One that is cut off would hide the reasons of the earlier ones."""
        return time.monotonic() + 2 * pause < self.at

    def extend(self) -> None:
        """A coordinator is working on the call."""
        self.at = min(self.limit, time.monotonic() + self.budget)
