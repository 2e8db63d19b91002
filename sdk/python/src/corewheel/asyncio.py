"""The asyncio API. It has the classes and methods of the synchronous one, with coroutines, async iterators and `asyncio.Event`."""

from ._cache import Cache, Serializer
from ._client import Client
from ._event_loop import Signal
from ._groups import Group, GroupEvent, Leader, Member, Membership, Message
from ._jobs import Attempt, Job, Policy, Queue
from ._keys import Change, Comparison, Entry, Keys
from ._leases import Lease, Lock
from ._machines import Instance, MachineEvent, Machines, Transition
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
