"""Client for Corewheel's cache, versioned keys, locks, state machines, jobs and application clusters. Times are in milliseconds.

This is the synchronous API. `corewheel.asyncio` has the same classes for an event loop.
"""

from ._blocking import Attempt, Cache, Client, Group, Keys, Lease, Lock, Machines, Membership, Queue
from ._cache import Serializer
from ._groups import GroupEvent, Leader, Member, Message
from ._jobs import Job, Policy
from ._keys import Change, Comparison, Entry
from ._machines import Instance, MachineEvent, Transition
from ._threads import Signal
from ._transport import CorewheelError

__all__ = [
    "Attempt",
    "Cache",
    "Change",
    "Client",
    "Comparison",
    "CorewheelError",
    "Entry",
    "Group",
    "GroupEvent",
    "Instance",
    "Job",
    "Keys",
    "Leader",
    "Lease",
    "Lock",
    "MachineEvent",
    "Machines",
    "Member",
    "Membership",
    "Message",
    "Policy",
    "Queue",
    "Serializer",
    "Signal",
    "Transition",
]
