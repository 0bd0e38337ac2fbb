"""A client for outlog, the transactional outbox. It needs only the standard library."""

from .database import emit, once
from .event import Event
from .webhook import VerificationError, verify, verify_body
from .worker import OutlogError, work

__all__ = ["Event", "OutlogError", "VerificationError", "emit", "once", "verify", "verify_body", "work"]
