"""Durations, which callers may give in seconds or as a timedelta."""

from datetime import timedelta


def seconds_of(duration: float | timedelta) -> float:
    return duration.total_seconds() if isinstance(duration, timedelta) else duration
