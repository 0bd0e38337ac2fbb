"""Kept connections to outlog."""

import http.client
import os
import select
import socket
import ssl
import threading
import time
import weakref
from typing import Any
from urllib.parse import SplitResult

# A proxy or a firewall may drop an idle connection without notice, and the next request would wait for its timeout.
_MAX_IDLE_SECONDS = 4
_pools: "weakref.WeakSet[ConnectionPool]" = weakref.WeakSet()


class _Connection(http.client.HTTPConnection):
    """Sends a request with one write. http.client takes a second one for the body, and each wakes outlog."""

    _unsent = b""

    def send(self, data: Any) -> None:
        self._unsent += data

    def getresponse(self) -> http.client.HTTPResponse:
        request, self._unsent = self._unsent, b""
        super().send(request)
        return super().getresponse()


class _SecureConnection(_Connection, http.client.HTTPSConnection):
    pass


class ConnectionPool:
    """Reuses connections and their TLS context, which costs far more than a request. It is safe for threads."""

    def __init__(self, url: SplitResult) -> None:
        self._url = url
        self._tls: ssl.SSLContext | None = None
        self._lock = threading.Lock()
        self._idle: list[tuple[http.client.HTTPConnection, float]] = []  # each with the time of its last use
        _pools.add(self)

    def take(self, timeout: float) -> http.client.HTTPConnection:
        """Return a connection that only the caller uses. A new one connects with its first request."""
        with self._lock:
            while self._idle:
                connection, used_at = self._idle.pop()
                if time.monotonic() - used_at < _MAX_IDLE_SECONDS and not _is_closed_by_server(connection.sock):
                    connection.timeout = timeout
                    connection.sock.settimeout(timeout)
                    return connection
                connection.close()
            return self._new(timeout)

    def keep(self, connection: http.client.HTTPConnection) -> None:
        """Keep a connection whose response was read, unless it is closed."""
        if connection.sock:
            with self._lock:
                self._idle.append((connection, time.monotonic()))

    def close(self) -> None:
        with self._lock:
            while self._idle:
                self._idle.pop()[0].close()

    def __del__(self) -> None:
        self.close()

    def _new(self, timeout: float) -> http.client.HTTPConnection:
        # Unlike urllib, http.client follows no redirects and uses no proxy, so the token goes nowhere else.
        if self._url.scheme == "http":
            return _Connection(self._url.netloc, timeout=timeout)
        self._tls = self._tls or ssl._create_default_https_context()  # http.client's default; see PEP 476
        return _SecureConnection(self._url.netloc, timeout=timeout, context=self._tls)

    def reload_authorities(self) -> None:
        """Have the next connection read the trusted certificates again, which may have been replaced."""
        self._tls = None


def _is_closed_by_server(idle: socket.socket) -> bool:
    """Report whether an idle socket is readable, which only its end makes it."""
    if not hasattr(select, "poll"):  # Windows
        return bool(select.select([idle], [], [], 0)[0])
    poll = select.poll()  # select refuses descriptors above 1023
    poll.register(idle, select.POLLIN)
    return bool(poll.poll(0))


def _close_in_child() -> None:
    """Close a forked child's copies of the connections, which would hide the worker's end from outlog."""
    for pool in list(_pools):
        pool._lock = threading.Lock()  # another thread may have held it
        pool.close()


if hasattr(os, "register_at_fork"):  # Windows has no fork
    os.register_at_fork(after_in_child=_close_in_child)
